package dns

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"pgregory.net/rapid"
)

func TestHashTableAgainstMap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table, model := newHashTable[int](), map[string]int{}
		keys := rapid.Map(rapid.IntRange(0, 40), func(i int) string { return fmt.Sprint("k", i) })
		for i := range rapid.IntRange(0, 200).Draw(t, "steps") {
			if key := keys.Draw(t, "key"); rapid.IntRange(0, 2).Draw(t, "delete") == 0 {
				table.Delete(key)
				delete(model, key)
			} else {
				table.Set(key, i)
				model[key] = i
			}
		}

		found := map[string]int{}
		table.All(func(key string, value *int) { found[key] = *value })
		if table.Len() != len(model) || len(found) != len(model) {
			t.Fatalf("%d keys, All has %d, want %d", table.Len(), len(found), len(model))
		}

		for i := range 41 {
			key := fmt.Sprint("k", i)
			value := table.Get([]byte(key))
			if want, ok := model[key]; ok != (value != nil) || ok && (*value != want || found[key] != want) {
				t.Fatalf("%s: %v, want %d", key, value, want)
			}
		}
	})
}

// A reader always finds a key while it is replaced and while other keys change.
func TestHashTableReadersMissNothing(t *testing.T) {
	table := newHashTable[int]()
	for i := range 50 {
		table.Set(fmt.Sprint("stays", i), i)
	}

	var ended atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		defer ended.Store(true)
		for i := range scale.N(50000) {
			key := fmt.Sprint("goes", i%1000)
			table.Set(key, i)
			table.Set(fmt.Sprint("stays", i%50), i%50)
			if i%3 == 0 {
				table.Delete(key)
			}
		}
	})

	for i := 0; !ended.Load(); i = (i + 1) % 50 {
		if value := table.Get(fmt.Append(nil, "stays", i)); value == nil || *value != i {
			t.Errorf("stays%d: %v", i, value)
			break
		}
	}

	wg.Wait()
}
