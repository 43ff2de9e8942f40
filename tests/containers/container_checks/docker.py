"""The containers, volumes, networks and images of this run. An engine's other ones are never touched."""

from .workspace import Workspace, expect, until


class Docker:
    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace

    def __call__(self, *arguments: str, stdin: str = "") -> str:
        """Runs a command of `docker` that must succeed, and returns its stdout."""
        return self._workspace.run("docker", *arguments, stdin=stdin)

    def start(self, *arguments: str) -> str:
        """Starts a container in the background, and returns its id."""
        return self("run", "--detach", *arguments).strip()

    def inspect(self, container: str, field: str) -> str:
        return self("inspect", "--type", "container", "--format", f"{{{{.{field}}}}}", container).strip()

    def health(self, container: str) -> str:
        return self.inspect(container, "State.Health.Status")

    def expect_health(self, container: str, expected: str) -> None:
        """Waits for the first verdict of the container's health check."""
        until(f"a verdict on the health of {container}", lambda: self.health(container) != "starting")
        found = self.health(container)
        expect(found == expected, f"the container is {found}, not {expected}")

    def containers(self) -> list[str]:
        """Returns the ids of the containers, which are known by their image: the manual starts some without a name."""
        return self._own("{{.Image}} {{.ID}}", "ps", "--all")

    def logs(self) -> str:
        """Returns the last lines of each container."""
        ended = {own: self._workspace.attempt("docker", "logs", "--tail", "15", own) for own in self.containers()}
        return "".join(f"\n--- {self.inspect(own, 'Name')}\n{log.stdout}{log.stderr}" for own, log in ended.items())

    def remove_containers(self) -> None:
        """Removes the containers, with their volumes and networks."""
        if containers := self.containers():
            # Fails for a container of `--rm` that the engine is already removing.
            self._workspace.attempt("docker", "rm", "--force", "--volumes", *containers)
            until("the removal of the containers", lambda: not self.containers())
        for kind in ("volume", "network"):
            if names := self._own("{{.Name}}", kind, "ls"):
                self(kind, "rm", *names)

    def remove_all(self) -> None:
        self.remove_containers()
        for image in self._own("{{.Repository}}", "image", "ls"):
            self("image", "rm", image)
        self("image", "prune", "--force", "--filter", f"label={self._workspace.name}")

    def _own(self, columns: str, *listing: str) -> list[str]:
        """Returns the last column of the rows that start with the name of this run."""
        rows = self(*listing, "--format", columns).splitlines()
        return [row.split()[-1] for row in rows if row.startswith(self._workspace.name)]
