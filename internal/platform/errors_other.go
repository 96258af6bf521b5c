//go:build !windows

package platform

import "syscall"

func nativeCodes(syscall.Errno) []syscall.Errno { return nil }
