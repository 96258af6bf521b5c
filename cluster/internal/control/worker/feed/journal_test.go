package feed

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
)

var sampleUpdates = []Update{
	{Revision: 5, Replaced: math.MaxUint64, Rows: []Row{{"/cluster/pods/a/p", []byte(`{"name":"p"}`), 4}, {"/cluster/nodes/w2", []byte(`{"name":"w2"}`), 0}}},
	{Revision: 9, Rows: []Row{{Key: "/cluster/pods/a/p"}, {"/cluster/config/secrets/a/s", []byte(`{"opened":{}}`), 8}}},
}

func expectSample(t *testing.T, path string) {
	t.Helper()
	var s Share
	header := must(OpenJournal(path, &s, false)).Header()
	want := Update{Revision: 9, Rows: []Row{{"/cluster/config/secrets/a/s", []byte("{}"), 8}, sampleUpdates[0].Rows[1]}}
	if !reflect.DeepEqual(s.Whole(), want) || !reflect.DeepEqual(header, JournalHeader{1, "c", []string{"shop"}}) {
		t.Errorf("%s has %+v, %+v", path, header, s.Whole())
	}
}

// Never write that file again.
func TestAJournalOfVersion1Opens(t *testing.T) { expectSample(t, "testdata/share1") }

func TestALaterJournalIsRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), "share")
	must(0, os.WriteFile(path, []byte(`{"version":2,"cluster":7}`+"\n"), 0o600))
	if _, err := OpenJournal(path, new(Share), false); !errors.Is(err, raftstore.ErrVersion) {
		t.Error(err)
	}
}

func TestAJournalStaysSmallAndRecoversFromItsDisk(t *testing.T) {
	dir, s := t.TempDir(), new(Share)
	path := filepath.Join(dir, "share")
	j := must(OpenJournal(path, s, false))
	j.ChangeHeader(func(h *JournalHeader) { h.Cluster, h.Namespaces = "c", []string{"shop"} })

	for i := range 100 {
		j.Apply(Update{
			Revision: 1,
			Rows:     []Row{{"/cluster/config/maps/a/m", bytes.Repeat([]byte{byte(i)}, 64<<10), 1}},
		})
	}

	if size := must(os.Stat(path)).Size(); size > 2<<20 {
		t.Errorf("it has %d bytes", size)
	}

	must(0, os.RemoveAll(dir))
	j.Apply(sampleUpdates[0])
	if j.Repair() == nil || s.Revision() != 5 {
		t.Errorf("without its directory: %v, at revision %d", j.Repair(), s.Revision())
	}

	must(0, errors.Join(os.Mkdir(dir, 0o700), j.Repair()))
	j.Apply(sampleUpdates[1])
	expectSample(t, path)
}

func FuzzReadUpdate(f *testing.F) {
	for _, u := range sampleUpdates {
		f.Add(u.Encode()[updateHeader:])
	}

	f.Fuzz(func(t *testing.T, body []byte) {
		header := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, uint32(len(body))),
			crc32.ChecksumIEEE(body))

		u, _, err := ReadUpdate(bytes.NewReader(append(header, body...)))
		if err != nil {
			return
		}

		new(Share).Apply(u)
		if again, _, err := ReadUpdate(bytes.NewReader(u.Encode())); err != nil || !reflect.DeepEqual(again, u) {
			t.Errorf("%+v becomes %+v, %v", u, again, err)
		}
	})
}
