//go:build !linux && !darwin && !freebsd

package rmtree

import "github.com/clusterparts/clusterparts/internal/platform"

// On Windows a mount is a reparse point, which os.RemoveAll does not enter.
func remove(path string) error { return platform.RemoveAll(path) }
