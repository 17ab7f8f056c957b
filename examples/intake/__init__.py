"""A service that labels documents in a workflow, with bidding, a limited outside API and a person's decision."""
