package platform

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// HasSymlinks is true where every user may make symbolic links. Here it takes a privilege, or the developer mode.
const HasSymlinks = false

// patience outlasts a virus scanner, and the copying of a small file.
const patience = 2 * time.Second

// RetryWhileInUse repeats change for up to 2 s while it fails with [IsFileInUse].
func RetryWhileInUse(change func() error) error { return retryWhile(IsFileInUse, change) }

func retryWhile(isPassing func(error) bool, try func() error) error {
	deadline := time.Now().Add(patience)
	for pause := time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		err := try()
		if !isPassing(err) || time.Now().After(deadline) {
			return err
		}
		time.Sleep(pause)
	}
}

// rename differs from os.Rename by MOVEFILE_WRITE_THROUGH, with which the call returns only when the move is on disk.
func rename(from, to string) error {
	failed := func(err error) error { return &os.LinkError{Op: "rename", Old: from, New: to, Err: err} }

	source, err := systemPath(from)
	if err != nil {
		return failed(err)
	}
	target, err := systemPath(to)
	if err != nil {
		return failed(err)
	}

	const flags = windows.MOVEFILE_REPLACE_EXISTING | windows.MOVEFILE_WRITE_THROUGH
	if err := windows.MoveFileEx(source, target, flags); err != nil {
		return failed(err)
	}
	return nil
}

func syncDir(string) error { return nil }

// systemPath encodes a path for a call of the system, without the limit on its length.
func systemPath(path string) (*uint16, error) {
	const shortestLimit = 248 // that of a directory: MAX_PATH, less a file name of 8.3 characters

	full, err := filepath.Abs(path)
	switch {
	case err != nil:
		return nil, err
	case len(full) < shortestLimit, strings.HasPrefix(path, `\\?\`), strings.HasPrefix(full, `\\.\`):
		return windows.UTF16PtrFromString(path)
	case strings.HasPrefix(full, `\\`):
		return windows.UTF16PtrFromString(`\\?\UNC` + full[1:])
	}
	return windows.UTF16PtrFromString(`\\?\` + full)
}

func openPrivate(name string, flag int) (file *os.File, err error) {
	// Rights are checked when a file is opened, so the file must have its list from the start.
	if flag&os.O_CREATE != 0 {
		switch err := createPrivate(name); {
		case err == nil:
			flag &^= os.O_EXCL
		case !exists(name):
			return nil, &fs.PathError{Op: "open", Path: name, Err: err}
		}
	}

	isShared := func(err error) bool { return errors.Is(err, windows.ERROR_SHARING_VIOLATION) }
	err = retryWhile(isShared, func() (err error) {
		file, err = os.OpenFile(name, flag, 0o600)
		return err
	})
	return file, err
}

func exists(name string) bool {
	_, err := os.Lstat(name)
	return err == nil
}

func createPrivate(name string) error {
	path, err := systemPath(name)
	if err != nil {
		return err
	}
	attributes, err := privateAttributes("")
	if err != nil {
		return err
	}

	handle, err := windows.CreateFile(path, windows.GENERIC_WRITE, windows.FILE_SHARE_READ|windows.FILE_SHARE_WRITE,
		attributes, windows.CREATE_NEW, windows.FILE_ATTRIBUTE_NORMAL, 0)
	if err != nil {
		return err
	}
	return windows.CloseHandle(handle)
}

func mkdirPrivate(dir string) error {
	failed := func(err error) error { return &fs.PathError{Op: "mkdir", Path: dir, Err: err} }

	path, err := systemPath(dir)
	if err != nil {
		return failed(err)
	}

	// Every user may pass through a directory, so it protects only by what its files and directories inherit.
	attributes, err := privateAttributes("OICI")
	if err != nil {
		return failed(err)
	}

	if err := windows.CreateDirectory(path, attributes); err != nil {
		return failed(err)
	}
	return nil
}

func mkdirAllPrivate(dir string) error {
	if err := os.MkdirAll(filepath.Dir(filepath.Clean(dir)), 0o700); err != nil {
		return err
	}

	err := mkdirPrivate(dir)
	if info, statErr := os.Stat(dir); statErr == nil && info.IsDir() {
		return nil
	}
	return err
}

// privateAttributes give all rights to this user, the system and the administrators, and inherit none. inheritance has
// the flags of each entry, in the Security Descriptor Definition Language.
func privateAttributes(inheritance string) (*windows.SecurityAttributes, error) {
	user, err := windows.GetCurrentProcessToken().GetTokenUser()
	if err != nil {
		return nil, err
	}

	list := "D:P"
	for _, trustee := range []string{user.User.Sid.String(), "SY", "BA"} {
		list += "(A;" + inheritance + ";FA;;;" + trustee + ")"
	}

	descriptor, err := windows.SecurityDescriptorFromString(list)
	if err != nil {
		return nil, err
	}

	size := unsafe.Sizeof(windows.SecurityAttributes{})
	return &windows.SecurityAttributes{Length: uint32(size), SecurityDescriptor: descriptor}, nil
}
