"""Federated fine-tuning of MiniLM as a text classifier, with LoRA. Needs ``pip install torch transformers peft``.

Every machine loads the pretrained model itself. Only the LoRA matrices and the classifier are sent, which are 37,634 of
the 22.75 million parameters. Host `make_learner` on each machine that has texts, and run `coordinate` on any node.
"""
# These packages are too large for the development environment.
# pyright: basic, reportMissingImports=false

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForSequenceClassification, AutoTokenizer

from agentbus.learning import Federation
from agentbus.learning.adapters import TorchLearner, get_weights, set_weights

NAME = "sentence-transformers/all-MiniLM-L6-v2"


def load_model():
    torch.manual_seed(0)  # a frozen layer that the checkpoint lacks must be equal on every machine
    base = AutoModelForSequenceClassification.from_pretrained(NAME, num_labels=2)
    return get_peft_model(base, LoraConfig(task_type="SEQ_CLS", r=4, target_modules=["query", "value"]))


def make_learner(texts, labels):
    """Host the result on the machine that has the texts."""
    batch = AutoTokenizer.from_pretrained(NAME)(texts, padding=True, truncation=True, return_tensors="pt")

    def train(model, plan):
        optimizer = torch.optim.AdamW([each for each in model.parameters() if each.requires_grad], lr=plan["rate"])
        for _ in range(plan["steps"]):
            optimizer.zero_grad()
            loss = model(**batch, labels=torch.tensor(labels)).loss
            loss.backward()
            optimizer.step()
        return {"loss": loss.item()}

    return TorchLearner(load_model(), train, samples=len(texts), federation="reviews")


async def coordinate(node, learners, folder):
    model = load_model()
    federation = Federation(node, get_weights(model), name="reviews", enough=learners, deadline_s=600)
    async for done in federation.rounds(5, steps=4, rate=5e-3):
        print(done.number, done.metrics["loss"])
    set_weights(model, federation.weights)
    model.save_pretrained(folder)  # an ordinary PEFT adapter
