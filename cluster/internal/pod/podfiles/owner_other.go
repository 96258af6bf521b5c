//go:build !unix

package podfiles

import "io/fs"

// isOwn has nothing to check, since all is in the node's directory here.
func isOwn(fs.FileInfo) bool { return true }
