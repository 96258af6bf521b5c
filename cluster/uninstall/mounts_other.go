//go:build !linux

package uninstall

import "errors"

// listMounts finds none, since a node mounts only on Linux.
func listMounts(string) ([]mount, error) { return nil, nil }

func detach(string) error { return errors.ErrUnsupported }
