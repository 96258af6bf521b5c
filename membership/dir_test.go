package membership_test

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/membership"
)

// A restarted member rejoins through its saved peers.
func TestDir(t *testing.T) {
	dir := t.TempDir()
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 1, 0, 3*time.Second)
		inDir := func(cfg *membership.Config) { cfg.Dir = dir }
		a := c.open("a", "a", c.seeds(1), inDir)
		c.within(3*time.Second, "joined", c.converged)
		if _, err := membership.Open(membership.Config{
			Name: "b", Cluster: "test", Dir: dir, Listen: c.addr("b"), Network: c.net.Host("b"),
		}); !errors.Is(err, membership.ErrDirInUse) {
			t.Errorf("second Open of one directory: %v", err)
		}

		time.Sleep(10 * time.Second)
		a.close()

		a = c.open("a", "a", nil, inDir)
		if a.Stats().Synced {
			t.Error("synced at once, though others were known")
		}

		c.within(3*time.Second, "joined again", c.converged)
	})
}

// A peers file that is corrupt, truncated, too long or from another cluster is ignored.
func TestPeersFileGarbage(t *testing.T) {
	for name, content := range map[string]string{
		"empty":      "",
		"garbage":    "\x00\xff{",
		"truncated":  `{"version":1,"cluster":"test","addrs":["10.0.0.1:`,
		"no version": `{"cluster":"test"}`,
		"other":      `{"version":1,"cluster":"other","addrs":["10.77.0.9:7946"]}`,
		"strange":    `{"version":1,"cluster":"test","addrs":["10.77.0.9:0",""]}`,
		"long":       `{"version":1}` + strings.Repeat(" ", 1<<20),
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, "peers.json"), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}

			simulate(t, 1, lan, func(c *cluster) {
				a := c.open("a", "a", nil, func(cfg *membership.Config) { cfg.Dir = dir })
				c.within(time.Second, "alone", func() string {
					if !a.Stats().Synced {
						return "not synced"
					}
					return ""
				})

				c.open("b", "b", []string{c.addr("a")})
				c.within(time.Second, "joined", c.converged)
				time.Sleep(10 * time.Second)
			})

			b, err := os.ReadFile(filepath.Join(dir, "peers.json"))
			if err != nil || !bytes.Contains(b, []byte("10.77.0.2:7946")) {
				t.Errorf("written: %q, %v", b, err)
			}
		})
	}
}

// dialRecorder is a network that records each dialled address, and connects to none.
type dialRecorder struct {
	clusterparts.Network
	mu    sync.Mutex
	addrs map[string]bool
}

func (r *dialRecorder) DialContext(_ context.Context, _, addr string) (net.Conn, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.addrs[addr] = true
	return nil, errors.New("unreachable")
}

// A member opens a directory of the released version, and tries to join every peer in it. See testdata/README.md.
func TestReleasedDir(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/dir-195f7f2")); err != nil {
		t.Fatal(err)
	}

	for range 2 { // a run that reaches no peer must not lose them
		simulate(t, 1, lan, func(c *cluster) {
			dials := &dialRecorder{Network: c.net.Host("a"), addrs: map[string]bool{}}
			a := c.open("a", "a", nil, func(cfg *membership.Config) { cfg.Dir, cfg.Network = dir, dials })
			time.Sleep(10 * time.Second)
			if a.Stats().Synced {
				t.Error("synced without reaching a saved peer")
			}

			a.close()
			want := []string{"127.0.0.1:37193", "127.0.0.1:40545", "[::1]:36275"}
			if got := slices.Sorted(maps.Keys(dials.addrs)); !slices.Equal(got, want) {
				t.Errorf("dialled %q, want %q", got, want)
			}
		})
	}
}

// Open refuses an unknown format by its number, leaves the file alone, and releases the lock.
func TestDirUnknownVersion(t *testing.T) {
	leak.Check(t)
	dir := t.TempDir()
	path := filepath.Join(dir, "peers.json")
	for want, content := range map[string]string{
		"version 2,":  `{"version":2,"cluster":"test","addrs":[]}`,
		"version 99,": `{"version":99,"addrs":{"another":"shape"}}`,
	} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}

		m, err := membership.Open(membership.Config{Name: "a", Cluster: "test", Dir: dir})
		if err == nil {
			m.Close()
		}
		if !errors.Is(err, membership.ErrDirVersion) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want ErrDirVersion with %q", err, want)
		}

		if b, err := os.ReadFile(path); string(b) != content {
			t.Errorf("the file is now %q, %v", b, err)
		}
	}
}

func TestRelativeDirOutlastsChdir(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		home := c.t.TempDir()
		c.t.Chdir(home)
		first := c.open(nodeName(0), nodeName(0), nil, func(cfg *membership.Config) { cfg.Dir = "gossip" })
		c.t.Chdir(c.t.TempDir())

		c.open("second", "second", c.seeds(1))
		c.within(time.Second, "the join", c.converged)
		first.close()

		_, err := os.Stat(filepath.Join(home, "gossip", "peers.json"))
		c.must(err)
	})
}
