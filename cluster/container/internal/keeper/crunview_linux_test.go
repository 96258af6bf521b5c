package keeper

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"golang.org/x/sys/unix"
)

func TestViewOfCrunStaysReadOnlyAndFollowsAnUpgrade(t *testing.T) {
	var views crunViews
	path := filepath.Join(t.TempDir(), "crun")
	install := func(content string) *os.File {
		if err := atomicfile.Write(path, []byte(content)); err != nil {
			t.Fatal(err)
		}
		views.refresh(path)
		return views.byPath[path].file
	}

	view := install("\x7fELF one")
	if view == nil {
		_, err := openReadOnlyView(path)
		if errors.Is(err, unix.EPERM) || errors.Is(err, errors.ErrUnsupported) {
			t.Skip("no view can be made here:", err)
		}
		t.Fatal(err)
	}

	writable := &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_RDONLY}
	if unix.MountSetattr(descriptor(view), "", unix.AT_EMPTY_PATH, writable) == nil {
		t.Error("the view can be made writable")
	}
	for _, err := range []error{os.WriteFile(fdPath(view), nil, 0), os.Chmod(fdPath(view), 0)} {
		if !errors.Is(err, unix.EROFS) {
			t.Errorf("a change through the view gives %v", err)
		}
	}

	if text, err := os.ReadFile(fdPath(install("\x7fELF two"))); string(text) != "\x7fELF two" {
		t.Errorf("after an upgrade the view has %q, %v", text, err)
	}
	if install("#!/bin/sh") != nil {
		t.Error("a script has a view")
	}
}
