package nft

import (
	"errors"
	"net"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

func TestKernelExclusive(t *testing.T) {
	h := newHost(t)
	c := openConn(t, h, Config{Exclusive: true})
	if _, err := Open(Config{NetNS: h.Path(), Table: "test", Exclusive: true}); !errors.Is(err, ErrInUse) {
		t.Errorf("a second one: %v", err)
	}

	openConn(t, h, Config{}) // without Exclusive the lock is not checked
	other, err := Open(Config{NetNS: h.Path(), Table: "other", Exclusive: true})
	if err != nil {
		t.Fatal(err)
	}

	other.Close()
	c.Close()
	openConn(t, h, Config{Exclusive: true})
}

// A process without CAP_NET_ADMIN cannot lock out the owner, neither by the abstract socket nor by the nflog group.
func TestKernelLockNeedsPrivilege(t *testing.T) {
	h := newHost(t)
	err := h.Do(func() error {
		s, err := net.ListenPacket("unixgram", "@clusterparts/nft/inet/test")
		if err != nil {
			return err
		}
		defer s.Close()

		c, err := Open(Config{Table: "test", Exclusive: true})
		if err != nil {
			return err
		}

		return c.Close()
	})

	if err != nil {
		t.Error("a local user has taken a name:", err)
	}

	err = h.Do(func() error { // on a disposable thread, because it drops capabilities
		hdr := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
		var none [2]unix.CapUserData
		if err := unix.Capset(&hdr, &none[0]); err != nil {
			return err
		}
		if _, err := Open(Config{Table: "test", Exclusive: true}); !errors.Is(err, os.ErrPermission) {
			t.Errorf("without the right: %v", err)
		}
		return nil
	})

	if err != nil {
		t.Error(err)
	}
}

func TestKernelPermission(t *testing.T) {
	h := newHost(t)
	if err := Available(h.Path()); err != nil {
		t.Errorf("with the right: %v", err)
	}
	if p, err := openConn(t, h, Config{}).Read(t.Context()); p != nil || err != nil {
		t.Errorf("Available left something: %v %v", p, err)
	}

	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the unprivileged thread exits
		done <- func() error {
			if err := unix.Setns(mustFD(t, h.Path()), unix.CLONE_NEWNET); err != nil {
				return err
			}

			hdr := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
			var none [2]unix.CapUserData
			if err := unix.Capset(&hdr, &none[0]); err != nil {
				return err
			}
			if err := Available(""); !errors.Is(err, os.ErrPermission) {
				t.Errorf("without the right: %v", err)
			}

			return nil
		}()
	}()

	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

func mustFD(t *testing.T, path string) int {
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return int(f.Fd())
}
