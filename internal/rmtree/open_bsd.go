//go:build darwin || freebsd

package rmtree

import "golang.org/x/sys/unix"

func openDirectory(parent int, name string) (int, error) {
	return unix.Openat(parent, name, openFlags, 0)
}
