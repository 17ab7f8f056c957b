"""The tables and terms that the tests share."""

from agentbus import Node
from agentbus.data import TableOwner, Terms

EXACT = 10_000.0
"""An epsilon at which the noise is 0 with a probability above 1 - 1e-10."""
COLUMNS = {"age": {"from": 0, "to": 100}, "stage": {"from": 0, "to": 4}, "sex": ["m", "f"]}
PATIENTS = "id,age,stage,sex\n1,34,1,f\n2,67,2,m\n3,250,4,f\n4,,3,x\n5,61,,F\n"


def terms(**changes):
    return Terms(**{"person": "id", "epsilon": 1e6, "columns": COLUMNS, "askers": ["institute"], **changes})


def table_owner(folder, name="north", table=PATIENTS, new=True, **changes):
    (folder / f"{name}.csv").write_text(table)
    return TableOwner(folder / f"{name}.csv", terms(**changes), folder=folder / name, new=new)


def owner(folder, name="north", table=PATIENTS, new=True, **changes):
    agent = table_owner(folder, name, table, new, **changes)
    return Node("memory://data", name=name, agents=[agent], content=folder / f"{name}-content")


def asker(folder, name="institute"):
    return Node("memory://data", name=name, content=folder / f"{name}-content")
