package platform

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/windows"
)

func TestChangesWaitForAReader(t *testing.T) {
	for name, change := range map[string]func(held, other string) error{
		"Remove":      func(held, _ string) error { return Remove(held) },
		"RemoveAll":   func(held, _ string) error { return RemoveAll(filepath.Dir(held)) },
		"Rename from": Rename,
		"Rename to":   func(held, other string) error { return Rename(other, held) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				held, other := filepath.Join(t.TempDir(), "held"), filepath.Join(t.TempDir(), "other")
				writePrivate(t, held, "")
				writePrivate(t, other, "")

				reader, err := os.Open(held)
				check(t, err)
				defer reader.Close()

				if err := change(held, other); !IsFileInUse(err) {
					t.Fatalf("with a reader that stays: %v", err)
				}

				time.AfterFunc(patience/2, func() { reader.Close() })
				check(t, change(held, other))
			})
		})
	}
}

func TestOpenWaitsForAReaderThatAllowsNoWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		name := filepath.Join(t.TempDir(), "file")
		writePrivate(t, name, "")

		reader, err := windows.CreateFile(windows.StringToUTF16Ptr(name), windows.GENERIC_READ,
			windows.FILE_SHARE_READ, nil, windows.OPEN_EXISTING, 0, 0)
		check(t, err)
		time.AfterFunc(patience/2, func() { windows.CloseHandle(reader) })

		file, err := OpenPrivate(name, os.O_RDWR|os.O_CREATE)
		check(t, err)
		check(t, file.Close())
	})
}

func TestDeliveryReportsAreSkipped(t *testing.T) {
	conn := &failingConn{errs: []error{windows.WSAECONNRESET, windows.WSAENETRESET, windows.WSAEMSGSIZE}}
	if data, _, err := NewDatagramBuffer(9).ReceiveFrom(conn); err != nil || string(data) != "next" {
		t.Errorf("got %q, %v", data, err)
	}
}

func TestCodesOfAFullDisk(t *testing.T) {
	for _, code := range []windows.Errno{39, 112, 1295} {
		if err := (&os.PathError{Op: "write", Err: code}); !IsDiskFull(err) || DiskFailure(err) != nil {
			t.Errorf("code %d is in the wrong class", code)
		}
	}
}

// Wine turns the list into a mode and back, so it shows who has access, but not what is inherited.
func TestOthersHaveNoAccessToPrivateFiles(t *testing.T) {
	user, err := windows.GetCurrentProcessToken().GetTokenUser()
	check(t, err)
	own, err := windows.SecurityDescriptorFromString("O:" + user.User.Sid.String())
	check(t, err)
	allowed := map[string]bool{strings.TrimPrefix(own.String(), "O:"): true, "SY": true, "BA": true}

	parent := t.TempDir()
	file, dir := filepath.Join(parent, "file"), filepath.Join(parent, "dir")
	writePrivate(t, file, "key")
	check(t, MkdirPrivate(dir))

	for _, name := range []string{file, dir} {
		descriptor, err := windows.GetNamedSecurityInfo(name, windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)
		check(t, err)

		entries := strings.Split(descriptor.String(), "(")[1:]
		if len(entries) == 0 {
			t.Errorf("%s has no list: %s", name, descriptor)
		}
		for _, entry := range entries {
			if trustee := entry[strings.LastIndex(entry, ";")+1 : len(entry)-1]; !allowed[trustee] {
				t.Errorf("%s has access to %s: %s", trustee, name, descriptor)
			}
		}
	}
}
