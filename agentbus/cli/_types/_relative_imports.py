"""Make the code from protoc importable from within a package, such as ``myapp.gen``.

protoc assumes that its output folder is on the import path, and writes absolute imports. The path of a folder does not
show how a project imports it, so a rewritten module checks its own name, and works in both ways.
"""

from __future__ import annotations

import re
from collections.abc import Collection

_IMPORT = re.compile(r"^(?:from (?P<parent>[\w.]+) )?import (?P<name>\w+|\*)(?P<alias> as \w+)?$", re.MULTILINE)


def relocatable_module(code: str, module: str, generated: Collection[str]) -> str:
    """Rewrite a module's imports of the `generated` modules, and the module name that pickle stores for its classes."""
    is_nested = f"__name__.endswith('.{module}')"

    def rewrite(found: re.Match[str]) -> str:
        relative = _relative_import(found, module, generated)
        return f"if {is_nested}:\n  {relative}\nelse:\n  {found[0]}" if relative else found[0]

    code = code.replace(f"(DESCRIPTOR, '{module}', ", f"(DESCRIPTOR, __name__ if {is_nested} else '{module}', ")
    return _IMPORT.sub(rewrite, code)


def nested_stub(code: str, module: str, generated: Collection[str]) -> str:
    """Make the imports of a type stub relative. A stub cannot check its own name."""
    return _IMPORT.sub(lambda found: _relative_import(found, module, generated) or found[0], code)


def _relative_import(found: re.Match[str], module: str, generated: Collection[str]) -> str | None:
    parent = found["parent"] or ""
    if parent not in generated and f"{parent}.{found['name']}".lstrip(".") not in generated:
        return None
    output_folder = "." * len(module.split("."))
    return f"from {output_folder}{parent} import {found['name']}{found['alias'] or ''}"
