"""How the cost of a piece of work grows with the fleet. Each feature has one module."""
