//go:build !linux

package quoratetest

import "os/exec"

// endWithParent does nothing, because it needs Linux.
func endWithParent(*exec.Cmd) {}
