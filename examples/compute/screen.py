"""Prints the providers' results, the disputes and the money."""

from __future__ import annotations

from rich.console import Console
from rich.table import Table

from .cast import BUYERS, FUNDS, PROVIDERS
from .market import Story
from .primes import BLOCK

COLUMNS = (
    *("asks", "jobs", "blocks", "made up", "found wrong", "paid for", "earned"),
    *("disputes lost", "died", "last job", "trust"),
)


def show(console: Console, story: Story) -> None:
    """Prints the table and the summary."""
    table = Table(title="Six providers (blocks, euros)", title_justify="left")
    table.add_column("")
    for column in COLUMNS:
        table.add_column(column, justify="right")
    for kind in PROVIDERS:
        account = story.accounts[kind.name]
        counts = (account.jobs, account.units, account.faked, account.refused, account.paid)
        table.add_row(
            kind.name,
            f"{kind.price / 100:.2f}",
            *map(str, counts),
            f"{account.income / 100:.2f}",
            str(account.lost),
            str(account.died),
            "never" if account.last is None else f"round {account.last + 1}",
            f"{account.trust:.1%}",
            style=None if kind.honest else "red",
        )
    console.print(table)
    console.print(
        "Trust is a share of all providers' trust. Only this table knows which answers were made up.", style="dim"
    )
    say = [
        f"{story.false} deliveries had wrong answers, and a sample of {story.sample} caught {story.lost} of them.",
        f"The formula 1 - (1 - q)^{story.sample} predicts {story.expected:.1f}, or {story.exact:.1f} if no answer is "
        "drawn twice.",
        f"{story.wrong} of the {story.paid} answers that were paid for are wrong.",
        f"The buyers count {abs(story.off)} primes too {'many' if story.off > 0 else 'few'} in "
        f"{story.answers * BLOCK / 1e6:.1f} million numbers from undisputed deliveries.",
        f"{story.late} offer{'s' * (story.late != 1)} came too late, and was refused."
        if story.late
        else "No offer came too late.",
        f"Of {FUNDS * len(BUYERS) / 100:.2f} euros the buyers have {sum(story.left.values()) / 100:.2f}, the providers "
        f"{sum(account.income for account in story.accounts.values()) / 100:.2f}.",
    ]
    for line in say:
        console.print(line, highlight=False)
    if story.conserved:
        console.print(
            f"the ledger is sound: {len(story.books.transactions)} transactions were replayed, "
            "and no money was lost or created",
            style="green",
        )
    for problem in story.books.problems:
        console.print(problem, style="red", highlight=False)
