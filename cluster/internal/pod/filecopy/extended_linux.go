package filecopy

import (
	"strings"

	"golang.org/x/sys/unix"
)

const maxExtendedBytes = 4000

// ReadExtended returns session.FileInfo.Attributes for a path of this process. It follows links.
func ReadExtended(file string) map[string]string {
	size, _ := unix.Listxattr(file, nil) // a file system may have none
	if size <= 0 {
		return nil
	}

	names := make([]byte, size)
	size, _ = unix.Listxattr(file, names)

	found, room := map[string]string{}, make([]byte, maxExtendedBytes)
	for name := range strings.SplitSeq(string(names[:max(size, 0)]), "\x00") {
		if !strings.HasPrefix(name, "user.") {
			continue
		}

		if n, err := unix.Getxattr(file, name, room); err == nil && len(name)+n <= len(room) {
			found[name] = string(room[:n])
			room = room[len(name)+n:]
		}
	}

	return found
}

// WriteExtended adds extended attributes to a path of this process. It follows links.
func WriteExtended(file string, attributes map[string]string) error {
	for name, value := range attributes {
		if err := unix.Setxattr(file, name, []byte(value), 0); err != nil {
			return err
		}
	}
	return nil
}
