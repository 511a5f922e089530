"""Lets `wait` learn at once that a copy in this process has committed."""
import threading


class Commits:
    def __init__(self) -> None:
        self.count = 0
        self._counted = threading.Condition()

    def add(self) -> None:
        with self._counted:
            self.count += 1
            self._counted.notify_all()

    def wait(self, seen: int, timeout: float) -> None:
        """Returns when the count is no longer `seen`, or after `timeout`."""
        with self._counted:
            self._counted.wait_for(lambda: self.count != seen, timeout)
