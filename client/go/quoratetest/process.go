package quoratetest

import (
	"context"
	"fmt"
	"os/exec"
	"runtime"
)

// startProcess starts a command, and returns a context that ends once it has exited.
func startProcess(command *exec.Cmd) (context.Context, error) {
	running, exited := context.WithCancelCause(context.Background())
	started := make(chan error)
	go func() {
		// Linux takes the end of this thread for the end of the parent.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		endWithParent(command)
		err := command.Start()
		started <- err
		if err == nil {
			err = command.Wait()
		}
		exited(fmt.Errorf("the program has exited (%v)", err))
	}()
	return running, <-started
}
