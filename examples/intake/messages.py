"""The messages of the service."""

from __future__ import annotations

from agentbus import Message


class Upload(Message, package="examples.intake"):
    """A customer's document. The customer chooses its id, and documents with a higher urgency go first."""

    id: str
    customer: str
    text: str
    urgency: int = 0


class Classify(Message, package="examples.intake"):
    """The job of labelling a text."""

    text: str


class Label(Message, package="examples.intake"):
    """The model's label, and its score between -1 and 1."""

    name: str
    score: float


class Decision(Message, package="examples.intake"):
    """A person's label for a document about which the model is unsure."""

    label: str


class Document(Message, package="examples.intake"):
    """The progress of a document. Its status is review, done or failed."""

    id: str
    status: str
    label: str = ""
    classifier: str = ""
    vendor: str = ""
