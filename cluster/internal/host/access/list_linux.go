package access

import (
	"encoding/binary"
	"io/fs"

	"golang.org/x/sys/unix"
)

const (
	listAttribute = "system.posix_acl_access"
	listVersion   = 2
	headerSize    = 4
	entrySize     = 8
	maxListSize   = 64 << 10 // of any attribute
)

// readList returns what the mode says if the directory has no list.
func readList(dir string, mode fs.FileMode) controlList {
	data := make([]byte, maxListSize)
	size, err := unix.Getxattr(dir, listAttribute, data)
	if err != nil || size < headerSize+entrySize {
		return listOfMode(mode)
	}

	list := make(controlList, (size-headerSize)/entrySize)
	_, err = binary.Decode(data[headerSize:size], binary.LittleEndian, []entry(list))
	if err != nil || list[len(list)-1].Tag != tagOther {
		return listOfMode(mode)
	}

	return list
}

// writeList sets the mode too.
func writeList(dir string, list controlList) error {
	header := binary.LittleEndian.AppendUint32(nil, listVersion)
	data, err := binary.Append(header, binary.LittleEndian, []entry(list))
	if err != nil {
		return err
	}
	return unix.Setxattr(dir, listAttribute, data, 0)
}
