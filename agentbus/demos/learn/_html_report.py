"""The page that shows a run: one HTML file, and nothing that it loads. Pure."""

from __future__ import annotations

from ._plot import Drawing
from ._run_history import Story

STYLE = """
body { font: 15px/1.5 "DejaVu Sans", Helvetica, Arial, sans-serif; color: #1f2937; background: #fff; max-width: 1100px;
  margin: 2em auto; padding: 0 1em; }
h1 { font-size: 22px; } svg { width: 100%; height: auto; }
"""


def page(story: Story) -> str:
    """The whole file."""
    plan = story.plan
    title = f"{plan.agents} learners teach one another to read"
    return (
        f'<!doctype html>\n<html lang="en"><head><meta charset="utf-8"><title>{title}</title>\n'
        '<meta name="viewport" content="width=device-width">\n'
        f"<style>{STYLE}</style></head><body>\n<h1>{title}</h1>\n"
        f"<p>Each has images of a few handwritten digits only, and shows them to nobody. After each of {plan.rounds} "
        "rounds of training it sends its model to others, and goes on with the mean of theirs and its own. Nobody "
        f"coordinates them. {len(plan.leavers)} are killed on the way (&#215;) and come back (&#9679;). "
        "New images are those that none of them has learned from.</p>\n"
        f"{Drawing(story).svg()}\n"
        "<p>Images: Optical Recognition of Handwritten Digits, by E. Alpaydin and C. Kaynak, "
        '<a href="https://doi.org/10.24432/C50P49">UCI Machine Learning Repository</a> (CC BY 4.0).</p>\n'
        "</body></html>\n"
    )
