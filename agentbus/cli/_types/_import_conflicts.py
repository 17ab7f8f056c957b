"""Decide which generated files can be written without shadowing a module that Python already has.

The output folder usually comes first on the import path. A package in it hides an installed package of the same name,
unless both are parts of a namespace package (PEP 420) such as ``google``. No module is imported to find this out.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path

from agentbus.errors import ConfigurationError

_LIBRARIES = ("google", "agentbus")
"""Projects copy the .proto files of these packages only so that protoc can resolve their imports."""


def files_to_write(generated: Sequence[Path], out: Path) -> list[Path]:
    """Return the generated files that no library provides, and the missing ``__init__.py`` files of their packages.

    Raises:
        ConfigurationError: A package or a module would shadow another one.
    """
    # Inside a package, the generated names get that package's prefix, and cannot shadow an installed module.
    is_root = not (out / "__init__.py").exists() or out.resolve() == Path.cwd().resolve()
    files: set[Path] = set()
    for path in generated:
        module = path.with_suffix("")
        if is_root and (installed := _find_installed(module, out)):
            if path.parts[0] in _LIBRARIES:
                continue
            _check_exists(out / path.with_suffix(".py"), module, installed)
        files.add(path)
    for package in sorted({package for path in files for package in path.parents if package.parts}):
        if _needs_marker(package, out, _find_installed(package, out) if is_root else None):
            files.add(package / "__init__.py")
    return sorted(files)


def is_library_copy(generated: Path, out: Path) -> bool:
    """Return whether an installed library provides the module of a generated file."""
    return generated.parts[0] in _LIBRARIES and _find_installed(generated.with_suffix(""), out) is not None


def _needs_marker(package: Path, out: Path, installed: ModuleSpec | None) -> bool:
    marker = out / package / "__init__.py"
    if installed is not None and installed.origin is None:  # A namespace package has no file.
        if package.parts[0] in _LIBRARIES and marker.exists() and not marker.stat().st_size:
            raise ConfigurationError(f"{marker} shadows the installed package {dotted(package)!r}. Delete that file.")
        return False
    if installed is not None:
        _check_exists(marker, package, installed)
    if (sibling := out / f"{package}.py").exists() and not marker.exists():
        raise ConfigurationError(
            f"the generated package {dotted(package)!r} would shadow {sibling}, so nothing was written. Rename that "
            "file, or the folder of the .proto files."
        )
    return not marker.exists()


def _check_exists(file: Path, module: Path, installed: ModuleSpec) -> None:
    """Refuse to create a file that shadows a module. An existing file belongs to a project that is also installed."""
    if not file.exists():
        raise ConfigurationError(
            f"the generated {dotted(module)!r} would shadow the module of that name ({installed.origin}), so nothing "
            "was written. Move the .proto files into a folder with another name. To replace an installed copy of your "
            f"own code, create {file} first."
        )


def _find_installed(module: Path, out: Path) -> ModuleSpec | None:
    """Find a module outside the output folder and the working directory."""
    first, *rest = module.parts
    own = (out.resolve(), Path.cwd().resolve())
    if first in sys.stdlib_module_names:
        return None if rest else ModuleSpec(first, None, origin="in the standard library")
    spec = PathFinder.find_spec(first, [each for each in sys.path if Path(each).resolve() not in own])
    for finder in sys.meta_path:  # Editable installations can have their own finders.
        if spec is None and finder is not PathFinder:
            spec = finder.find_spec(first, None)
    for name in rest:
        spec = spec and PathFinder.find_spec(name, list(spec.submodule_search_locations or ()))
    if spec and spec.origin and Path(spec.origin).resolve().is_relative_to(out.resolve() / first):
        return None
    return spec


def dotted(module: Path) -> str:
    """Return the name under which a path without a suffix is imported."""
    return ".".join(module.parts)
