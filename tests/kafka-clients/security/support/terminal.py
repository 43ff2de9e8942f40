"""A pseudo terminal, for commands that prompt."""

import contextlib
import os
import termios


class Terminal:
    def __init__(self, context):
        self._keyboard, self._device = os.openpty()
        context.callback(os.close, self._keyboard)
        context.callback(os.close, self._device)
        os.set_blocking(self._keyboard, False)
        self._screen = b""

    def attach(self):
        """Returns the shell command that makes this the controlling terminal of a script."""
        return f"exec <>{os.ttyname(self._device)} >&0 2>&0"

    def type(self, text):
        os.write(self._keyboard, text.encode())

    def screen(self):
        """Returns all that the terminal has shown."""
        with contextlib.suppress(BlockingIOError):
            while True:
                self._screen += os.read(self._keyboard, 4096)
        return self._screen.decode(errors="replace")

    def hides_input(self):
        return not termios.tcgetattr(self._device)[3] & termios.ECHO
