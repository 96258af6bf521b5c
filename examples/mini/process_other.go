//go:build !linux

package main

import (
	"errors"
	"os/exec"
)

func startInOwnNetwork(*exec.Cmd) error { return errors.ErrUnsupported }
