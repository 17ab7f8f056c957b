"""One module for each command: its words in `configure`, its work in `execute`."""

__all__: list[str] = []
