"""Programs that were written for a release run with this version: every name, and every way to use it, is there."""

import inspect
import subprocess
import typing
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType, UnionType

import d_engine
from d_engine import aio, errors, op, testing, types

MODULES = [d_engine, aio, errors, op, testing, types]
MADE_BY_PROGRAMS = [aio.Client, d_engine.Client, d_engine.Error, d_engine.FencingToken, testing.Server, types.Tls]
CHECK = Path(__file__).parents[2] / "tests/released/check"
PROTOCOLS = "aenter aexit aiter anext await bool contains enter exit getitem iter len next"


def names(module: ModuleType) -> list[str]:
    """The public names of a module, without those that it imports."""
    listed = getattr(module, "__all__", None)
    own = [
        name for name, item in vars(module).items() if getattr(item, "__module__", module.__name__) == module.__name__
    ]
    return listed or [name for name in own if not name.startswith("_") and not inspect.ismodule(vars(module)[name])]


def calls(path: str, function: Callable[..., object]) -> Iterator[str]:
    """The ways to call a function: with more and more arguments by position, and with each that is optional by name."""
    parameters = [it for it in inspect.signature(function).parameters.values() if it.name != "self"]
    by_position = [it for it in parameters if it.kind in (it.POSITIONAL_ONLY, it.POSITIONAL_OR_KEYWORD)]
    needed = sum(it.default is it.empty for it in by_position)
    named = [it for it in parameters if it.kind is it.KEYWORD_ONLY]
    needed_names = [f"{it.name}=" for it in named if it.default is it.empty]
    for count in range(needed, len(by_position) + 1):
        yield f"{path}({', '.join([it.name for it in by_position[:count]] + needed_names)})"
    yield from (f"{path}(... {it.name}=)" for it in named if it.default is not it.empty)
    yield from (
        f"{path}(... {it})".split(":")[0] + ")" for it in parameters if it.kind in (it.VAR_POSITIONAL, it.VAR_KEYWORD)
    )


def uses(path: str, item: object) -> Iterator[str]:
    """What programs can do with something that has a name."""
    if inspect.isfunction(item):
        yield from calls(path, item)
        return
    yield path
    if inspect.isclass(item):
        ours = [kind for kind in item.__mro__ if kind.__module__.startswith("d_engine")]
        kinds = [kind.__name__ for kind in item.__mro__[1:] if kind not in (BaseException, Exception, object)]
        yield from (f"{path} is a {kind}" for kind in kinds if not kind.startswith("_"))
        if item in MADE_BY_PROGRAMS:
            yield from calls(path, item)
        members = {name for kind in ours for name in [*vars(kind), *inspect.get_annotations(kind)]}
        for name in members:
            if name.strip("_") in PROTOCOLS.split() or not name.startswith("_"):
                yield from uses(f"{path}.{name}", getattr(item, name, None))
    else:
        for choice in typing.get_args(item):
            yield f"{path}: {choice if isinstance(choice, UnionType) else getattr(choice, '__name__', choice)}"


def everything() -> Iterator[str]:
    """All of it, an item a line, and what has several names once."""
    described: dict[int, str] = {}
    for module in MODULES:
        for name in names(module):
            path, item = f"{module.__name__}.{name}", getattr(module, name)
            known = described.setdefault(id(item), path)
            yield from uses(path, item) if known == path else [f"{path} is {known}"]


def test_everything_released_is_there() -> None:
    today = everything()
    checked = subprocess.run([CHECK, "python.txt"], input="\n".join(today), text=True, capture_output=True, check=False)
    assert checked.returncode == 0, checked.stderr
