package kube

import (
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// checkAmong puts a manifest in the place of one of the objects. Whatever it holds, the gateway must take the
// translation.
func checkAmong(t *testing.T, objects []Object, index int, data []byte) {
	defer func() {
		if t.Failed() {
			t.Logf("manifest: %s", data)
		}
	}()

	o, err := Decode(data)
	if err == nil {
		if back, err := Decode(must(json.Marshal(o))); err != nil || !back.decoded.hasContentOf(o.decoded) {
			t.Fatalf("it does not survive JSON: %v", err)
		}
	}

	objects = slices.Clone(objects)
	objects[index%len(objects)] = o

	translation := translateEverything(t, objects)
	for _, route := range translation.Spec.Routes {
		if len(route.Listeners) == 0 {
			t.Fatalf("route %s would be served by all listeners", route.Name)
		}
	}

	if err != nil && len(translation.Warnings) == 0 {
		t.Fatalf("no warning names %v", err)
	}
}

func FuzzManifest(f *testing.F) {
	text := everything()
	objects := decodeAll(text)
	for i, data := range splitDocuments(text) {
		f.Add(uint8(i), data)
	}
	f.Fuzz(func(t *testing.T, index uint8, data []byte) { checkAmong(t, objects, int(index), data) })
}

// oddValues lie at the edges of what the API server or the gateway takes.
var oddValues = []any{
	nil, 0, 1, -1, 53, 80, 443, 8000, 8001, 65536, 1<<31 - 1, true, []any{}, []any{nil}, []any{map[string]any{}},
	map[string]any{},
	"", "*", "0", "a", "A", "a b", "é", "\x00", "-", "/", "//", "/a/", "/%2e", "/%2E%2e/a", "/..;/a", "/a%5c..", "/%00",
	"/a?b",
	"/a#b", "/%", `/\..`,
	`\Qa`, "a)|(b", "(?i)a", "^$", "a{1000}", "Host", "content-length", "Connection", "te", "0s", "99999h99999h",
	"0.0.0.0", "::",
	"::ffff:127.0.0.1",
	"1.2.3.4", "*.1.2.3.4", "https://*", "http://-", "http://a:99999", "HTTP", "HTTPS", "TLS", "TCP", "UDP", "Exact",
	"RegularExpression",
}

// collectSlots appends a function for each place in a document that puts a value there, and collects the values by
// field.
func collectSlots(value any, name string, slots *[]func(pick func(name string) any), byName map[string][]any) {
	byName[name] = append(byName[name], value)
	switch value := value.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			*slots = append(*slots, func(pick func(string) any) { value[key] = pick(key) })
			collectSlots(value[key], key, slots, byName)
		}
	case []any:
		for i := range value {
			*slots = append(*slots, func(pick func(string) any) { value[i] = pick(name + "[]") })
			collectSlots(value[i], name+"[]", slots, byName)
		}
	}
}

// newMutator returns a function that changes a few fields of one manifest, to odd values or to those that the field has
// elsewhere. This gets past the decoder far more often than changing bytes does.
func newMutator() func(t *testing.T, seed uint64) {
	text := everything()
	objects, documents := decodeAll(text), splitDocuments(text)
	parse := func(data []byte, byName map[string][]any) (document any, slots []func(func(string) any)) {
		json.Unmarshal(data, &document)
		collectSlots(document, "", &slots, byName)
		return document, slots
	}

	byName := map[string][]any{}
	var indexes []int // of each document once for each of its places
	for i, data := range documents {
		_, slots := parse(data, byName)
		indexes = append(indexes, slices.Repeat([]int{i}, len(slots))...)
	}

	return func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		index := indexes[random.IntN(len(indexes))]

		document, slots := parse(documents[index], map[string][]any{})
		for range 1 + random.IntN(2) {
			slots[random.IntN(len(slots))](func(name string) any {
				values := [][]any{oddValues, byName[name]}[random.IntN(2)]
				return values[random.IntN(len(values))]
			})
		}

		checkAmong(t, objects, index, must(json.Marshal(document)))
	}
}

func TestNoManifestBreaksTheRoutes(t *testing.T) {
	scale.Gate(t)

	mutate := newMutator()
	for seed := range scale.Seeds(t, scale.ForRace(4000, 500)) {
		mutate(t, seed)
	}
}

func FuzzFields(f *testing.F) {
	f.Add(uint64(1))
	f.Fuzz(newMutator())
}
