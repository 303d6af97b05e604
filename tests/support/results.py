"""Results of the state machine as text, so that tests can compare them."""


def describe(result: object) -> str:
    """Return the type of ``result`` and the values in it."""
    if isinstance(result, list | tuple):
        return f"[{', '.join(map(describe, result))}]"
    if "__repr__" in vars(type(result)) or not hasattr(result, "__slots__"):
        return repr(result)
    values = (f"{name}={describe(getattr(result, name))}" for name in result.__slots__)
    return f"{type(result).__name__}({', '.join(values)})"
