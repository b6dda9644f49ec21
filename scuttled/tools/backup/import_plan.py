"""Decides what an import does with each model. Pure.

    the model is              merge, missing                     replace
    a map                     its keys are set                   and all others are deleted
    of another type, empty    it is restored                     it is restored
    the same, with content    it is left alone                   it is restored
    a type without slots      the updates are merged             the updates are merged

The daemon decides which keys of a map it sets: it compares them when it writes. A new or replaced
model gets the TTL or `--keep` of the file.

A prefix without a separator (`--under app`) is refused if it would delete keys. If all keys of the
file begin with `app/`, the prefix `app` leaves `apple` alone.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from scuttled.errors import Refused, UsageError
from scuttled.tools.backup.formats.json import DATA_TYPE
from scuttled.tools.backup.formats.source import ExportHeader
from scuttled.tools.backup.import_contents import ImportOptions, Part
from scuttled.tools.backup.model_states import WITH_KEEP, WITH_STATE
from scuttled.util.units import a_model, counted


class MissingSlash(UsageError):
    """`--under` ends within a word, so the import would delete keys beside that prefix."""


class Action(Enum):
    """What happens to a model."""

    SET_KEYS = auto()  # of a map
    RESTORE = auto()  # it gets exactly the content of the file
    LEAVE = auto()  # it keeps its own content
    MERGE = auto()  # it receives the updates of the file
    MERGE_LATER = auto()  # the daemon names no custom types, so it is asked after the transaction
    SKIP = auto()  # it can't be imported


class Existing(NamedTuple):
    """A model as the daemon has it."""

    size: int = 0  # number of its keys or elements
    lifetime_ms: int = 0  # its value of the option that `lifetime_in_file` names
    keys: Sequence[str] = ()  # of a map that is replaced: those with the prefix, sorted


class Lifetime(NamedTuple):
    """How long the entries of a model last."""

    option: str  # "ttl_ms" or "keep_ms"
    ms: int | None  # None if an earlier release has not exported it


class Step(NamedTuple):
    """The plan for one model."""

    part: Part
    action: Action
    existing_size: int | None = None  # None if the model does not exist
    surplus: Sequence[str] = ()  # the keys of a map that are deleted
    has_new_keys: bool = True  # False if the map is replaced, and has all keys of the file
    lifetime: Lifetime | None = None  # after the import; None if it is not written
    loses_lifetime: bool = False  # the model has one, and the file has none
    remark: str = ""  # what may surprise the user about the prefix, or why the model is skipped

    @property
    def model(self) -> str:
        return self.part.model


class Plan(NamedTuple):
    """What an import does."""

    steps: list[Step]  # in the order of the file
    prefix: str  # of all keys that are set or deleted

    @property
    def pruned(self) -> list[Step]:
        """The maps that lose keys."""
        return [step for step in self.steps if step.surplus]

    @property
    def replaced(self) -> list[Step]:
        """The models of other built-in types that lose their content."""
        restored = (step for step in self.steps if step.action is Action.RESTORE)
        return [s for s in restored if s.existing_size and s.part.data_type in WITH_STATE]


def check_types(parts: Iterable[Part], types_by_model: Mapping[str, str]) -> None:
    """Raise Refused if a model exists with another data type than it has in the file."""
    for part in parts:
        existing = types_by_model.get(part.model, part.data_type)
        if existing != part.data_type:
            message = f"model '{part.model}' is {a_model(existing)}, not {a_model(part.data_type)}"
            raise Refused(message)


def lifetime_in_file(part: Part, header: ExportHeader, options: ImportOptions) -> Lifetime | None:
    """Return the TTL or `--keep` that the file has for a model, or None if none applies."""
    if part.section is None:
        # With --under, the keys are only some of the model's.
        applies = header.ttl_ms is not None and not options.under
        return Lifetime("ttl_ms", header.ttl_ms) if applies else None
    if part.data_type == DATA_TYPE:
        return Lifetime("ttl_ms", part.section.ttl_ms)
    return Lifetime("keep_ms", part.section.keep_ms) if part.data_type in WITH_KEEP else None


def plan_model(
    part: Part,
    existing: Existing | None,
    header: ExportHeader,
    options: ImportOptions,
    custom_types: Mapping[str, bool],
) -> Step:
    """Return what happens to one model. `existing` is None if the daemon lacks it.

    `custom_types` are those of the daemon, each with whether it has slots. Raises MissingSlash.
    """
    here = existing or Existing()
    action, remark = _choose_action(part, here, options, custom_types)
    step = Step(part, action, existing.size if existing else None, remark=remark)
    if action is Action.LEAVE:
        return step

    if in_file := lifetime_in_file(part, header, options):
        # `default` and `events` often exist, so a model without content or lifetime counts as new.
        is_new = not (here.size or here.lifetime_ms)
        applies = in_file.ms is not None and (is_new or options.replaces)
        lifetime = in_file if applies else Lifetime(in_file.option, here.lifetime_ms)
        is_lost = bool(here.lifetime_ms and not lifetime.ms)
        step = step._replace(lifetime=lifetime, loses_lifetime=is_lost)
    if action is not Action.SET_KEYS:
        return step

    surplus: list[str] = []
    if options.replaces and existing:
        surplus = [key for key in existing.keys if not part.keys.get(key)]
        staying = len(existing.keys) - len(surplus)
        step = step._replace(has_new_keys=staying < sum(part.keys.values()))
    surplus, remark = _check_prefix(part, surplus, options.under + header.prefix, options)
    return step._replace(surplus=surplus, remark=remark)


def _choose_action(
    part: Part, here: Existing, options: ImportOptions, custom_types: Mapping[str, bool]
) -> tuple[Action, str]:
    """Return the action by the table above, and for SKIP the reason."""
    data_type = part.data_type
    if data_type == DATA_TYPE:
        return Action.SET_KEYS, ""
    if data_type not in WITH_STATE:
        if part.state is None:
            return Action.SKIP, f"the file has no updates of data type '{data_type:.40}'"
        if not custom_types:
            return Action.MERGE_LATER, ""
        if data_type not in custom_types:
            return Action.SKIP, f"this daemon does not know data type '{data_type:.40}'"
        if not custom_types[data_type]:
            return Action.MERGE, ""
    if here.size and not options.replaces:
        return Action.LEAVE, ""
    return Action.RESTORE, ""


def _check_prefix(
    part: Part, surplus: list[str], prefix: str, options: ImportOptions
) -> tuple[list[str], str]:
    """Keep a prefix such as `app` from taking `apple` unnoticed. `app/` and `app_` are clear.

    Returns the keys of `surplus` that are deleted, and a remark or "". Raises MissingSlash.
    """
    if not prefix[-1:].isalnum():
        return surplus, ""
    after = slice(len(prefix), len(prefix) + 1)  # the character that follows the prefix
    joined = next((key for key in part.keys if key[after].isalnum()), "")
    if not joined:  # the keys of the file bring their separator, and keys with another one stay
        separators = {"", "/"} | {key[after] for key in part.keys}
        kept = [key for key in surplus if key[after] not in separators]
        remark = f"kept {counted(len(kept))} beside {prefix!r}: {kept[0]!r:.80}" if kept else ""
        return [key for key in surplus if key[after] in separators], remark
    if prefix == options.under:
        remark = f"--under {prefix!r} has no slash, so it makes keys such as {joined!r:.80}"
        if surplus:
            raise MissingSlash(f"{remark} and deletes {surplus[-1]!r:.80}")
        return surplus, remark
    if surplus:
        remark = f"the prefix {prefix!r} of {options.name} has no slash"
        return surplus, f"{remark}, so it includes {surplus[-1]!r:.80}"
    return surplus, ""
