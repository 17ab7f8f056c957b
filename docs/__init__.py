"""The manual. This file makes it a regular package, so that an installed package named `docs` cannot hide it."""
