//go:build !linux

package main

import (
	"errors"
	"net"
)

var errNotLinux = errors.New("this system is not Linux")

// kernelUsable is nil where nftables may be used: on Linux alone.
func kernelUsable() error { return errNotLinux }

// listRuleHandles names every rule in a machine's kernel: there are none.
func (s *story) listRuleHandles(*machine) (string, error) { return "", nil }

// runInNamespace needs Linux.
func runInNamespace(net.Listener) (int, error) { return 0, errNotLinux }
