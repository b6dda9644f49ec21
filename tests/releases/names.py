"""Compares the public Python names of two versions, and their signatures, with griffe."""

import griffe

# What the manual of some release named or returned, besides the names in an `__all__`.
DOCUMENTED = {
    "scuttled": "Model ReliableEventEmitter create_stream",
    "scuttled.aio": "Client Stream ChangeStream",
    "scuttled.client.client": "Client",
    "scuttled.client.mirror": "Mirror",
    "scuttled.client.registration": "Registration",
    "scuttled.core.scuttlebutt": "Scuttlebutt",
    "scuttled.core.slots": "Slots",
    "scuttled.replica.scuttlebutt": "Scuttlebutt",
    "scuttled.replica.slots": "Slots",
    "scuttled.errors": """
        CantCreate ConfigError DataError NoCommonProtocol NoInput NotPermitted Refused
        RemoteProtocolError ScuttledError StorageError TimedOut Unavailable UsageError
    """,
}


def load(folder):
    return griffe.load(
        "scuttled", search_paths=[folder], try_relative_path=False, allow_inspection=False
    )


def breaks(old, new, old_exports, new_exports):
    """Yield what `new` has broken. The exports are each module's `__all__` at run time."""
    for path, names in old_exports.items():
        for name in sorted({*names} - {*new_exports.get(path, ())}):
            yield f"python: {path}.{name}: is not in __all__"
    # Two flat modules with only the public names, since those may be defined anywhere.
    modules = griffe.Module("public"), griffe.Module("public")
    for path in old_exports | DOCUMENTED:
        for name in (*old_exports.get(path, ()), *DOCUMENTED.get(path, "").split()):
            found = [find(package, f"{path}.{name}") for package in (old, new)]
            if found[0] is not None and found[1] is None:
                yield f"python: {path}.{name}: is gone"
            elif found[0] is not None:
                for module, target in zip(modules, found, strict=True):
                    label = f"{path}.{name}".replace(".", "/")
                    module.members[label] = griffe.Alias(label, target, parent=module)
                    module.members[label].public = True
    for breakage in filter(is_certain, griffe.find_breaking_changes(*modules)):
        target = breakage.obj.final_target if breakage.obj.is_alias else breakage.obj
        name = target.path.removeprefix(f"{target.module.path}.")
        if isinstance(value := breakage.old_value or breakage.new_value, griffe.Parameter):
            name += f"({value.name})"
        yield f"python: {name}: {breakage.kind.value}"


def is_certain(breakage):
    """Return False if griffe has only compared the source text of two expressions."""
    if breakage.kind is griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT:
        return not isinstance(breakage.old_value.default, griffe.ExprCall)
    if breakage.kind is griffe.BreakageKind.CLASS_REMOVED_BASE:  # its module may have moved
        old, new = (
            {str(base).partition("[")[0].rpartition(".")[2] for base in bases}
            for bases in (breakage.old_value, breakage.obj.bases)
        )
        return not old <= new | {base.name for base in breakage.obj.mro()}
    return breakage.kind is not griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE


def find(package, path):
    """Return the object that a dotted name stands for, or None."""
    try:
        found = package[path.removeprefix("scuttled.")]
    except KeyError:
        return None
    return found.final_target if found.is_alias else found
