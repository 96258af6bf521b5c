package crilog

import "golang.org/x/sys/unix"

// exchangeFiles swaps the names of two files in one step. Not every file system can do that.
func exchangeFiles(a, b string) error {
	return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE)
}
