package table

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/raftstore"
)

func TestNewSnapshotDecodesOnlyWhatDiffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newFake()
		for _, key := range []string{"gone", "restored", "rewritten", "same"} {
			store.Put(t.Context(), "/t/"+key, []byte(key))
		}

		var decoded []string
		table := NewOn[string](store, "/t/")
		table.Codec.Decode = func(b []byte, v *string) error {
			*v, decoded = string(b), append(decoded, string(b))
			return nil
		}

		cache, err := OpenCache(t.Context(), table)
		if err != nil {
			t.Fatal(err)
		}
		defer cache.Close()

		store.reset(func() {
			decoded, store.rev = nil, 6
			delete(store.kvs, "/t/gone")
			store.kvs["/t/restored"] = raftstore.KV{Key: "/t/restored", Value: []byte("other"), Mod: 3}
			store.kvs["/t/rewritten"] = raftstore.KV{Key: "/t/rewritten", Value: []byte("rewritten"), Mod: 6}
		})

		synctest.Wait()
		want := []Row[string]{
			{Key: "restored", Value: "other", Revision: 3},
			{Key: "rewritten", Value: "rewritten", Revision: 6},
			{Key: "same", Value: "same", Revision: 5},
		}
		if !slices.Equal(cache.All(), want) || !slices.Equal(decoded, []string{"other", "rewritten"}) {
			t.Errorf("it has %v, and has decoded %q", cache.All(), decoded)
		}
	})
}
