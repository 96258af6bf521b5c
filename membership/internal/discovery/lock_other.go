//go:build !(darwin || dragonfly || freebsd || linux || netbsd || openbsd)

package discovery

import "os"

// lockExclusively does nothing on this platform. Two members that share a directory only overwrite each other's hints.
func lockExclusively(*os.File) error { return nil }

func unlockFile(*os.File) {}
