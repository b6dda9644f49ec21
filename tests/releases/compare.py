"""Finds what a program for an earlier release would notice in a later version.

Each difference is one line of text, which is the same in every run.
"""

import json
import re

MISSING = ...
ANY = object()  # in a shape, for a value that is null or empty in this run
UNUSED = "accepted, but not found: "
# Exit codes of a refusal. What was refused may work now. 1 is an answer: no.
REFUSED = (2, 65, 66, 69, 70, 73, 74, 77, 78)
# Commands that write users' data as it is, so that a new column or field would change it.
VERBATIM = re.compile(r"cat |http GET /v1/\w+/|(?!.* -j ).* (get|call|render|export.* --tsv)( |$)")
# Fields that hold users' data.
DATA = {"value", "result"}
# What differs from run to run, in this order.
VARYING = {
    r"\b\d{16}\.[0-9a-f]{16}\.[0-9a-z]+\b": "REV",
    r"\b[0-9a-f]{16}(\.[0-9]+|[0-9a-f]*)\b": "ID",
    r"\b\d{4}-\d\d-\d\dT[\d:.]+Z": "DATE",
    r"\b1[7-9]\d{11}\b": "1700000000000",
    r'("(?:cursor|checksum|crc32)": ?)"[^"]+"': r'\1"ID"',
}


def steady(text):
    """Return text without ids and times."""
    for pattern, replacement in VARYING.items():
        text = re.sub(pattern, replacement, text)
    return text


def shown(value):
    return (
        "nothing" if value is MISSING else json.dumps(value, sort_keys=True, default=lambda _: None)
    )


def changed(place, old, new):
    if shown(old) != shown(new):  # not `!=`, for which True is 1
        yield f"{place}: was {shown(old)}, is {shown(new)}"


def lost(place, old, new):
    """Yield what `new` lacks of `old`. It may have more fields, but no more `required` ones."""
    if new is MISSING:
        yield f"{place}: is gone"
    elif ANY in (old, new):
        return
    elif isinstance(old, dict) and isinstance(new, dict):
        for name, value in old.items():
            if name == "required":
                yield from changed(f"{place} {name}", value, [*dict.fromkeys(value + new[name])])
            else:
                compare = changed if name in DATA else lost
                yield from compare(f"{place} {name}", value, new.get(name, MISSING))
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from lost(f"{place} {index}", *pair)
    else:
        yield from changed(place, old, new)


def shape(value):
    """Return a JSON value with types in place of values. A list has the shape of its first item."""
    if value in (None, [], {}):
        return ANY
    if isinstance(value, dict):
        return {name: shape(inner) for name, inner in value.items()}
    if isinstance(value, list):
        return [shape(value[0])]
    return {bool: "boolean", str: "text"}.get(type(value), "number")


def parsed(line):
    """Return the JSON object of a line, or else the line."""
    try:
        return json.loads(line) if line.startswith("{") else line
    except ValueError:
        return line


def outline(text):
    """Return the shape of an output whose values vary: its fields, or its columns by first cell."""
    found = {}
    for number, line in enumerate(map(parsed, text.splitlines()), 1):
        if isinstance(line, dict):
            found[f"line {number}"] = shape(line)
        else:
            first, *others = line.split("\t")
            found[first] = {f"column {index}": True for index, _ in enumerate(others, 2)}
    return found


def output_differences(place, command, old, new):
    if command.startswith("~"):
        yield from lost(place, outline(old), outline(new))
    elif VERBATIM.match(command) or old.count("\n") != new.count("\n"):
        yield from changed(f"{place} output", old, new)
    else:
        for number, (was, now) in enumerate(zip(old.split("\n"), new.split("\n"), strict=True), 1):
            if isinstance(parsed(was), dict):
                yield from lost(f"{place} line {number}", parsed(was), parsed(now))
            elif not ("\t" in was and now.startswith(f"{was}\t")):  # more columns may follow
                yield from changed(f"{place} line {number}", was, now)


def result_differences(line, old, new):
    """Yield the differences between two results of a line of the corpus."""
    place = f"{line} |"
    if old.get("code") in REFUSED and new["code"] == 0:
        return
    for field in ("code", "status"):
        if old.get(field) != new.get(field):
            yield from changed(f"{place} {field}", old[field], new[field])
            return  # all else follows from it
    was, now = ({steady(k): steady(v) for k, v in one["keys"].items()} for one in (old, new))
    if was != now:
        same = was.items() & now.items()
        yield from changed(f"{place} keys", dict(was.items() - same), dict(now.items() - same))
        return
    yield from lost(
        place, {field: old[field] for field in ("type", "metrics") if field in old}, new
    )
    command = line.partition(": ")[2]
    yield from output_differences(
        place, command, *(steady(one.get("output", "")) for one in (old, new))
    )


def differences(old, new):
    """Yield the differences between two records of `probe`."""
    for name, facts in old["interfaces"].items():
        yield from lost(f"{name}:", facts, new["interfaces"][name])
    for line, result in old["results"].items():
        yield from result_differences(line, result, new["results"][line])


def judge(found, corrections, changelog):
    """Return the complaints about differences that were `found`, given the accepted ones."""
    entries = " ".join(changelog.split())
    complaints, accepted = [], set()
    for correction in corrections:
        quote = " ".join(correction["changelog"].split())
        lines = correction["differences"].strip().splitlines()
        accepted.update(lines)
        if len(quote.split()) < 5 or quote not in entries:
            complaints.append(f"not a sentence of CHANGELOG.md: {quote}")
        complaints += [f"{UNUSED}{line}" for line in lines if line not in found]
    return [line for line in found if line not in accepted] + complaints
