package doctor

import (
	"weft/internal/advice"
	"weft/internal/shell"
)

// State is a container's status in Docker. For a running container, it may instead say why that is not ready.
type State string

// The states for which doctor has a finding. Docker's others are created, running and exited.
const (
	StatePaused     State = "paused"
	StateRestarting State = "restarting"
	StateRemoving   State = "removing"
	StateDead       State = "dead"

	StateStarting  State = "starting" // its health check has no result yet
	StateUnhealthy State = "unhealthy"
	StateStopping  State = "stopping" // it has got its stop signal
)

// Finding says why a container in this state may serve nothing. Its text follows the container's name. It is zero for
// a running container that is ready, and for one that only needs a start, for which the caller knows the command.
func (s State) Finding(container string) Result {
	name := shell.Quote(container)
	health := "docker inspect -f '{{json .State.Health}}' " + name
	switch s {
	// The kernel still completes the handshakes of a paused container, so every probe passes.
	case StatePaused:
		return Bad("container", "is paused, so it serves nothing", "docker unpause "+name)
	case StateRestarting:
		return Bad("container", "has exited, and Docker is restarting it, as in a crash loop",
			"docker logs --tail 50 "+name)
	case StateRemoving:
		return Bad("container", "is being removed", "create it again once `docker ps --all` omits it")
	case StateDead:
		return Bad("container", "is dead: Docker has failed to remove it, and cannot start it",
			"docker rm "+name+advice.ContainerLoss)
	case StateUnhealthy:
		return Bad("container", "fails its health check, so shared names resolve to it only if no replica is healthy",
			health)
	case StateStarting:
		return Note("container", "has not passed its health check yet", health)
	case StateStopping:
		return Note("container", "is stopping", "")
	}
	return Result{}
}
