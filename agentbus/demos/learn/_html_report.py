"""The page that shows a run: one HTML file, and nothing that it loads. Pure."""

from __future__ import annotations

from agentbus.observability._charts import html_page

from ._plot import Drawing
from ._run_history import Story


def page(story: Story) -> str:
    """The whole file."""
    plan = story.plan
    return html_page(
        f"{plan.agents} learners teach one another to read",
        "<p>Each learner has images of only a few handwritten digits, and never shares them. After each of "
        f"{plan.rounds} rounds of training, it sends its model to the others and continues with the average of their "
        f"models and its own. There is no coordinator. {len(plan.leavers)} learners are killed during the run (&#215;) "
        "and come back (&#9679;). Accuracy is measured on new images that no learner has trained on.</p>\n"
        f"{Drawing(story).svg()}"
        "<p>Images: Optical Recognition of Handwritten Digits, by E. Alpaydin and C. Kaynak, "
        '<a href="https://doi.org/10.24432/C50P49">UCI Machine Learning Repository</a> (CC BY 4.0).</p>',
    )
