"""Model backends: OpenAI-compatible servers, functions, and recorded conversations.

`_declaration` defines `Model`, and chooses between `_openai_client`, `_function_model` and `_answer_replay`.
`_answer_recording` records the answers of any backend. `_scripted_server` is a server for tests and demos.

Which endpoint does a model call use? `_openai_client` decides, and `_responses_format` translates for the Responses
API.
"""

from __future__ import annotations

from ._declaration import Model

__all__ = ["Model"]
