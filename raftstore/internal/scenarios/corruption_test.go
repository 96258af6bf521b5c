package scenarios

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// openSingleNode opens a single-node cluster. No peer can repair it, so everything it serves comes from the disk.
func openSingleNode(n *memnet.Net, d *disk.Disk) (*raftstore.Store, error) {
	h := n.Host("a")
	return raftstore.Open(raftstore.Config{
		Name: "a", Dir: "data", FS: d, Network: h, Listen: h.Addr().String() + ":7000", BootstrapExpect: 1,
		HeartbeatTimeout: 100 * time.Millisecond, SnapshotBytes: 16 << 10,
	})
}

func files(d *disk.Disk) map[string][]byte {
	out := map[string][]byte{}
	for _, name := range d.Names() {
		if filepath.Base(name) != "lock" {
			out[name], _ = d.ReadFile(name)
		}
	}
	return out
}

// image is a node's disk, older copies of that disk, and the states that the node acknowledged.
type image struct {
	now    map[string][]byte
	older  []map[string][]byte
	states []string // what the node held after each write
}

// describeKeys returns a node's contents as text.
func describeKeys(ctx context.Context, s *raftstore.Store) (string, error) {
	var b strings.Builder
	for kv, err := range s.Range(ctx, raftstore.Range{}) {
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&b, "%s=%s@%d ", kv.Key, kv.Value[:min(len(kv.Value), 8)], kv.Mod)
	}
	return b.String(), nil
}

func makeImage(t *testing.T, n *memnet.Net, clean bool) *image {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	im := &image{}
	d := disk.New()

	s, err := openSingleNode(n, d)
	if err != nil {
		t.Fatal(err)
	}

	rng := rand.New(rand.NewSource(5))
	for i := 0; i < 250 || s.Stats().Snapshots < 2; i++ {
		value := append([]byte(fmt.Sprintf("%08d", i)), make([]byte, rng.Intn(400))...)
		if _, err := s.Put(ctx, "k"+strconv.Itoa(rng.Intn(20)), value); err != nil {
			t.Fatal(err)
		}

		is, err := describeKeys(ctx, s)
		if err != nil {
			t.Fatal(err)
		}

		im.states = append(im.states, is)
		time.Sleep(5 * time.Millisecond)
		if i%40 == 17 {
			im.older = append(im.older, files(d))
		}
	}

	if clean {
		err = s.Close()
		im.now = files(d)
	} else {
		time.Sleep(20 * time.Millisecond) // wait for the mark, without which corruption looks like a torn write
		d2 := d.Kill()                    // writes survive, but the log is not sealed
		err = s.Close()
		d = d2
		im.now = files(d)
	}

	if err != nil && clean {
		t.Fatal(err)
	}

	return im
}

// damage describes the corruption of a file.
type damage struct {
	what string
	name string
	from int64 // the first byte touched
	to   int64 // exclusive
	tail bool  // may look like a crash, so the log may end earlier
	now  map[string][]byte
}

func (im *image) damage(rng *rand.Rand) damage {
	names := slices.Sorted(maps.Keys(im.now))
	name := names[rng.Intn(len(names))]
	old := im.now[name]

	last := ""
	for _, n := range names {
		if strings.HasSuffix(n, ".wal") {
			last = n
		}
	}

	b := bytes.Clone(old)
	d := damage{name: name, now: maps.Clone(im.now)}
	used := int64(len(bytes.TrimRight(b, "\x00")))

	at := rng.Int63n(max(used, 1))
	switch kind := rng.Intn(7); kind {
	case 0, 1:
		d.what, d.from = fmt.Sprintf("bit %d flipped", at), at
		b[at] ^= 1 << rng.Intn(8)
	case 2:
		d.what, d.from, d.to = fmt.Sprintf("64 bytes cleared from %d", at), at, at+64
		clear(b[at:min(at+64, int64(len(b)))])
		d.tail = name == last // at the end of the log, this looks like an unfinished write
	case 3:
		d.what, d.from = fmt.Sprintf("cut at %d", at), at
		b = b[:at]
	case 4:
		d.what = "removed"
		b = nil
	case 5: // a lost write: a block has its old contents
		o := im.older[rng.Intn(len(im.older))][name]
		from := at / 512 * 512
		to := min(from+512, int64(len(b)), int64(len(o)))
		if from >= to {
			return im.damage(rng)
		}
		d.what, d.from, d.to, d.tail = fmt.Sprintf("bytes from %d to %d stale", from, to), from, to, name == last
		copy(b[from:to], o[from:to])
	default:
		other := names[rng.Intn(len(names))]
		if other == name || filepath.Dir(other) != filepath.Dir(name) {
			return im.damage(rng)
		}
		d.what = "swapped with " + other
		d.now[other] = old
		b = bytes.Clone(im.now[other])
	}

	d.now[name] = b
	if bytes.Equal(b, old) {
		return im.damage(rng)
	}

	same := 0 // bytes between records may have been zero already
	for same < min(len(b), len(old)) && b[same] == old[same] {
		same++
	}

	d.from = max(d.from, int64(same))
	d.to = max(d.to, d.from+1)
	return d
}

// TestDiskCorruption damages one file of a node: a bit, a run of bytes, a stale block, or a truncated, missing or
// swapped file. The node must refuse to start and report the position, or serve exactly its acknowledged writes. The
// one exception is a lost write at the very end of the log together with its mark, which looks like a crash and yields
// an earlier state.
func TestDiskCorruption(t *testing.T) {
	n := scale.N(scale.ForRace(200, 100)) // a unit costs 10 ms
	if testing.Short() {
		n = 20
	}

	refused, named, whole, shorter := 0, 0, 0, 0
	kinds := map[string]int{}
	for _, clean := range []bool{true, false} {
		var im *image
		synctest.Test(t, func(t *testing.T) {
			net := memnet.New(memnet.Config{})
			defer net.Close()
			im = makeImage(t, net, clean)
		})

		rng := rand.New(rand.NewSource(9)) // fixed, since the share of refusals is checked
		for range n {
			dm := im.damage(rng)
			synctest.Test(t, func(t *testing.T) {
				net := memnet.New(memnet.Config{})
				defer net.Close()

				d := disk.New()
				for name, b := range dm.now {
					if b != nil {
						d.WriteFile(name, b)
					}
				}

				is, err := openAndRead(net, d)
				where := fmt.Sprintf("%s, %s (clean %v)", dm.name, dm.what, clean)
				if err != nil {
					refused++
					kinds[filepath.Ext(dm.name)+" "+strings.Fields(dm.what)[0]]++
					if !errors.Is(err, raftstore.ErrStorage) && !errors.Is(err, raftstore.ErrForeignDir) {
						t.Errorf("%s: %v", where, err)
					}

					var ce *wal.CorruptError
					if errors.As(err, &ce) {
						named++
						if !strings.Contains(dm.what, "swapped") && dm.what != "removed" &&
							(ce.File != dm.name || ce.Offset >= dm.to) {
							t.Errorf("%s: it is said to be in %s at %d", where, ce.File, ce.Offset)
						}
					}

					if d.OpenFiles() != 0 {
						t.Errorf("%s: %d files left open", where, d.OpenFiles())
					}

					return
				}

				switch {
				case is == im.states[len(im.states)-1]:
					whole++
				case dm.tail && slices.Contains(im.states, is):
					shorter++
				default:
					t.Errorf("%s: it serves %.300s", where, is)
				}
			})
		}
	}

	t.Logf("%d refused, of them %d with the place; %d whole, %d as of some time before; %v",
		refused, named, whole, shorter, kinds)
	if !testing.Short() && (refused < n || named < n/2) {
		t.Errorf("only %d of %d were refused, %d with the place", refused, 2*n, named)
	}
}

// openAndRead opens a node and returns its contents.
func openAndRead(net *memnet.Net, d *disk.Disk) (string, error) {
	s, err := openSingleNode(net, d)
	if err != nil {
		return "", err
	}

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()

	is, err := describeKeys(ctx, s)
	if err != nil {
		select {
		case <-s.Done():
			err = s.Err()
		default:
		}
	}

	if e := s.Close(); err == nil {
		err = e
	}

	return is, err
}
