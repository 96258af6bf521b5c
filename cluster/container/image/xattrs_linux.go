package image

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	capabilityXattr = "security.capability"
	accessACLXattr  = "system.posix_acl_access"
	defaultACLXattr = "system.posix_acl_default"
)

// innerID returns a user or group as the container sees it. One that it lacks is the runtime's, and counts as root.
// The files of a saved layer have the container's own IDs already.
func (c changes) innerID(id uint32) uint32 {
	switch {
	case c.ids == 0 || id < c.ids:
		return id
	case id < c.firstID || id-c.firstID >= c.ids:
		return 0
	}
	return id - c.firstID
}

// isSavedXattr leaves out the attributes of overlayfs and the labels of the machine.
func isSavedXattr(name string) bool {
	return name == capabilityXattr || name == accessACLXattr || name == defaultACLXattr ||
		strings.HasPrefix(name, "user.") && !strings.HasPrefix(name, "user.overlay.")
}

// readXattrs returns the extended attributes of a file or directory, as the records of a tar header.
func (w *changeWalker) readXattrs(n *inode) (map[string]string, error) {
	buffer := w.buffer[:64<<10] // the kernel's limit
	size, err := unix.Listxattr(n.procPath(), buffer)
	if errors.Is(err, unix.ENOTSUP) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("listing the extended attributes: %w", err)
	}

	records := map[string]string{}
	left := allowance{maxXattrBytes, errManyXattrs}
	for name := range strings.SplitSeq(string(buffer[:size]), "\x00") {
		if !isSavedXattr(name) {
			continue
		}
		if strings.Contains(name, "=") {
			return nil, fmt.Errorf("%w: no image can have the extended attribute %q", fs.ErrInvalid, name)
		}

		size, err := unix.Getxattr(n.procPath(), name, buffer)
		if err != nil {
			return nil, fmt.Errorf("reading the extended attribute %q: %w", name, err)
		}
		if err := left.take(int64(size)); err != nil {
			return nil, err
		}

		records[xattrPrefix+name] = string(w.innerXattr(name, buffer[:size]))
	}

	return records, nil
}

var errManyXattrs = tooLargef("it has more than %d bytes of extended attributes", maxXattrBytes)

// innerXattr returns a value as the container sees it, and may change value.
func (c changes) innerXattr(name string, value []byte) []byte {
	order := binary.LittleEndian
	switch name {
	case capabilityXattr:
		// Revision 3 is revision 2 followed by the root for whom the capabilities hold.
		const revisionAt, rootAt = 3, 20
		if len(value) != rootAt+4 {
			break
		}

		root := c.innerID(order.Uint32(value[rootAt:]))
		order.PutUint32(value[rootAt:], root)
		if root == 0 {
			value[revisionAt] = 2
			return value[:rootAt]
		}
	case accessACLXattr, defaultACLXattr:
		// After the version, each entry has a tag, permissions and an ID.
		const namedUser, namedGroup = 2, 8
		for at := 4; at+8 <= len(value); at += 8 {
			if tag := order.Uint16(value[at:]); tag == namedUser || tag == namedGroup {
				order.PutUint32(value[at+4:], c.innerID(order.Uint32(value[at+4:])))
			}
		}
	}

	return value
}
