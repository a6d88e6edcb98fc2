package quoratetest

import (
	"os/exec"
	"syscall"
)

// endWithParent covers a test that times out or is killed, and so runs no cleanup.
func endWithParent(command *exec.Cmd) {
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
