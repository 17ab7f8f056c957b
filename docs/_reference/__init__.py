"""Makes docs/reference/ from the code: ``python -m docs._reference``, which is ``make reference``.

* `api`: classes and functions, from their docstrings, signatures and defaults
* `errors`, `commands`, `environment`: the pages that have a form of their own
* `pages`: which pages there are, and what is on each
* `markdown`: tables and text
* `settings_classes`: finds the settings classes, whose limits the pages show and the tests check
"""
