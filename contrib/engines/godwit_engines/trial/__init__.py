"""`godwit try` updates a model in a real engine, and compares the result with a fresh start. __main__.py has the steps."""
