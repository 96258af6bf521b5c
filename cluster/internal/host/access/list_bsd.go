//go:build unix && !linux

package access

import (
	"errors"
	"io/fs"
)

func readList(_ string, mode fs.FileMode) controlList { return listOfMode(mode) }
func writeList(string, controlList) error             { return errors.ErrUnsupported }
