"""The files that show a result: the HTML page, the film, and JUnit XML."""
