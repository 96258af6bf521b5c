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

// visitXattrs passes on the saved extended attributes of a file or directory, as the container sees them. A value lies
// in buffer, which has at least 64 KiB: that is the kernel's limit.
func (c changes) visitXattrs(n *inode, buffer []byte, visit func(name string, value []byte) error) error {
	buffer = buffer[:64<<10]
	size, err := unix.Listxattr(n.procPath(), buffer)
	if errors.Is(err, unix.ENOTSUP) {
		return nil
	} else if err != nil {
		return fmt.Errorf("listing the extended attributes: %w", err)
	}

	for name := range strings.SplitSeq(string(buffer[:size]), "\x00") {
		if !isSavedXattr(name) {
			continue
		}

		size, err := unix.Getxattr(n.procPath(), name, buffer)
		if err != nil {
			return fmt.Errorf("reading the extended attribute %q: %w", name, err)
		}
		if err := visit(name, c.innerXattr(name, buffer[:size])); err != nil {
			return err
		}
	}

	return nil
}

// readXattrs returns the extended attributes of a file or directory, as the records of a tar header.
func (w *changeWalker) readXattrs(n *inode) (map[string]string, error) {
	records := map[string]string{}
	left := allowance{maxXattrBytes, errManyXattrs}
	err := w.visitXattrs(n, w.buffer, func(name string, value []byte) error {
		if strings.Contains(name, "=") {
			return fmt.Errorf("%w: no image can have the extended attribute %q", fs.ErrInvalid, name)
		}

		records[xattrPrefix+name] = string(value)
		return left.take(int64(len(value)))
	})

	return records, err
}

var errManyXattrs = tooLargef("it has more than %d bytes of extended attributes", maxXattrBytes)

// In security.capability, revision 3 is revision 2 followed by the root for whom the capabilities hold.
const capabilityRevisionAt, capabilityRootAt = 3, 20

// innerXattr returns a value as the container sees it, and may change value.
func (c changes) innerXattr(name string, value []byte) []byte {
	mapXattrIDs(name, value, c.innerID)

	isOfRoot := len(value) == capabilityRootAt+4 && binary.LittleEndian.Uint32(value[capabilityRootAt:]) == 0
	if name == capabilityXattr && isOfRoot {
		value[capabilityRevisionAt] = 2
		return value[:capabilityRootAt]
	}

	return value
}

// outerXattr is the inverse of innerXattr.
func outerXattr(name string, value []byte, outerID func(uint32) uint32) []byte {
	if name == capabilityXattr && len(value) == capabilityRootAt && outerID(0) != 0 {
		value = append(value, 0, 0, 0, 0)
		value[capabilityRevisionAt] = 3
	}

	mapXattrIDs(name, value, outerID)
	return value
}

// mapXattrIDs replaces the users and groups in a value.
func mapXattrIDs(name string, value []byte, mapID func(uint32) uint32) {
	order := binary.LittleEndian
	mapAt := func(at int) { order.PutUint32(value[at:], mapID(order.Uint32(value[at:]))) }

	switch name {
	case capabilityXattr:
		if len(value) == capabilityRootAt+4 {
			mapAt(capabilityRootAt)
		}
	case accessACLXattr, defaultACLXattr:
		// After the version, each entry has a tag, permissions and an ID.
		const namedUser, namedGroup = 2, 8
		for at := 4; at+8 <= len(value); at += 8 {
			if tag := order.Uint16(value[at:]); tag == namedUser || tag == namedGroup {
				mapAt(at + 4)
			}
		}
	}
}
