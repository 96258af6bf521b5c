//go:build !linux

package main

import (
	"errors"
	"net"
)

// kernelUsable is nil where nftables may be used: on Linux alone.
func kernelUsable() error { return errors.ErrUnsupported }

// listRuleHandles names every rule in a machine's kernel: there are none.
func (s *story) listRuleHandles(*machine) (string, error) { return "", nil }

// runInNamespace needs Linux.
func runInNamespace(net.Listener) (int, error) { return 0, errors.ErrUnsupported }
