package image

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
)

func FuzzPackStaysInItsLayer(f *testing.F) {
	link := packEntry{Name: []byte("link"), Mode: unix.S_IFLNK, Target: []byte("../outside"), Link: 1}
	for _, entries := range [][]packEntry{
		{{Name: []byte("../outside/a"), Mode: unix.S_IFIFO}},
		{{Name: []byte(".."), Mode: unix.S_IFDIR}, {Name: []byte("a"), Mode: unix.S_IFIFO}},
		{{}, {Name: []byte("a"), Mode: unix.S_IFIFO}},
		{link, {Name: link.Name, Mode: unix.S_IFDIR}, {Name: []byte("a"), Mode: unix.S_IFIFO}},
		{link, {Name: link.Name, Mode: unix.S_IFIFO | 0o777}},
		{link, {Name: []byte("other"), Link: 1}, {Name: []byte("other/a"), Mode: unix.S_IFIFO}},
	} {
		var pack bytes.Buffer
		for _, e := range entries {
			_ = blobshare.WriteMessage(&pack, e)
		}
		f.Add(pack.Bytes())
	}

	f.Fuzz(func(t *testing.T, pack []byte) {
		top := t.TempDir()
		for _, name := range []string{"upper", "work", "outside"} {
			if err := os.Mkdir(filepath.Join(top, name), 0o700); err != nil {
				t.Fatal(err)
			}
		}

		to := blobshare.Writable{Upper: top + "/upper", Work: top + "/work"}
		_ = readPack(t.Context(), bytes.NewReader(pack), to, idMaps{})

		beside, _ := os.ReadDir(top)
		within, _ := os.ReadDir(top + "/outside")
		outside, err := os.Stat(top + "/outside")
		if len(beside) != 3 || len(within) > 0 || err != nil || outside.Mode().Perm() != 0o700 {
			t.Errorf("the pack has changed what is outside: %v, %v, %v", beside, within, err)
		}
	})
}
