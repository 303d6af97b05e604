"""Makes untrusted text safe to print."""


def printable(text: str) -> str:
    """Replace control and invisible characters in ``text`` with escape sequences.

    Clients choose names, and files can come from anywhere.  For example, a newline could forge a line of
    output, U+009B starts a terminal command, and U+202E reverses the text.
    """
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)
