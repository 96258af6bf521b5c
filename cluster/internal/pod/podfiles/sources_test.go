package podfiles

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// kubeletVariables follows kubelet's makeEnvironmentVariables: each entry sees those before it, and replaces them.
type kubeletVariables map[string]string

var reference = regexp.MustCompile(`\$\$|\$\([^)]*\)`)

func (k kubeletVariables) expand(text string) string {
	return reference.ReplaceAllStringFunc(text, func(match string) string {
		if value, isSet := k[strings.Trim(match, "$()")]; isSet {
			return value
		}
		return strings.Replace(match, "$$", "$", 1)
	})
}

// sourceValues are those of the ConfigMap and the Secret "there".
var sourceValues = map[string]string{"A": "sourced-a", "B": "sourced-$(A)"}

func readSourceValues(_ context.Context, ref Ref) (map[string][]byte, error) {
	if ref.Key != "default/there" {
		return nil, ErrMissing
	}

	values := map[string][]byte{}
	for key, text := range sourceValues {
		values[key] = []byte(text)
	}
	return values, nil
}

// addRandomEntry returns an entry of env, and applies it.
func (k kubeletVariables) addRandomEntry(random *rand.Rand) string {
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	name := pick("A", "B", "C")

	switch random.IntN(5) {
	case 0:
		k[name] = "p"
		return fmt.Sprintf(`{"name": %q, "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}`, name)
	case 1, 2:
		object, key := pick("there", "missing"), pick("A", "B", "missing")
		if value, exists := sourceValues[key]; exists && object == "there" {
			k[name] = value
		}
		return fmt.Sprintf(`{"name": %q, "valueFrom": {%q: {"name": %q, "key": %q, "optional": true}}}`,
			name, pick("configMapKeyRef", "secretKeyRef"), object, key)
	}

	text := pick("", "info", "$(A)-1", "$(B)-2", "$(C)-3", "$$(A)")
	k[name] = k.expand(text)
	return fmt.Sprintf(`{"name": %q, "value": %q}`, name, text)
}

func TestVariablesAreThoseOfKubeletOrAreReported(t *testing.T) {
	const manifest = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "default"},
		"spec": {"containers": [{"name": "c", "image": "a", "args": [%q], "envFrom": [%s], "env": [%s]}]}}`
	const word = "$(A) $(B) $(C)"

	files := New(Config{Read: readSourceValues})
	for seed := range uint64(3000) {
		random, want := rand.New(rand.NewPCG(seed, 0)), kubeletVariables{}
		var whole string
		if random.IntN(3) == 0 {
			whole = `{"configMapRef": {"name": "there"}}`
			maps.Copy(want, sourceValues)
		}

		var entries []string
		for range 1 + random.IntN(5) {
			entries = append(entries, want.addRandomEntry(random))
		}

		text := fmt.Appendf(nil, manifest, word, whole, strings.Join(entries, ", "))
		p, unread, err := workload.Runtime{Containers: true}.ReadPod(text)
		if err != nil {
			t.Fatal(err)
		}
		if slices.ContainsFunc(unread, func(path string) bool { return strings.HasSuffix(path, ".value") }) {
			continue // it refers to a variable that is defined again
		}

		r := runner.Running{Pod: p}
		r.Sourced, err = files.readVariables(t.Context(), &r)
		if err != nil {
			t.Fatal(err)
		}

		env, _ := r.Environ(nil) // the values are short
		args, _ := env.Expand(p.Args)
		got := kubeletVariables{}
		for _, entry := range env.Entries() {
			name, value, _ := strings.Cut(entry, "=")
			got[name] = value
		}

		if !maps.Equal(got, want) || args[0] != want.expand(word) {
			t.Errorf("%s %s\ngives %q and %q; want %q", whole, entries, got, args, want)
		}
	}
}
