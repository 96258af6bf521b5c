package main

import (
	"os/exec"
	"syscall"
)

func startInOwnNetwork(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	return cmd.Start()
}
