package manifests

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func TestMain(m *testing.M) { leak.Main(m) }

// describeParsed parses text and returns the kind, source and name of each object, and the text of each error.
func describeParsed(name, text string) (out []string) {
	for o, err := range Parse(name, []byte(text)) {
		if err != nil {
			out = append(out, "error "+err.Error())
			continue
		}

		var m struct {
			Metadata struct{ Name string }
		}
		if err := json.Unmarshal(o.Data, &m); err != nil {
			out = append(out, "no JSON: "+err.Error())
		}

		out = append(out, fmt.Sprintf("%s %s %s %s", o.APIVersion, o.Kind, m.Metadata.Name, o.Source))
	}

	return out
}

func TestParse(t *testing.T) {
	for _, c := range []struct {
		what, text string
		want       []string // for an error, a prefix
	}{
		{"nothing", "", nil},
		{"empty documents", "\n---\n# comment\n---\n...\n---\nnull\n", nil},
		{"one", "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\n", []string{"v1 Pod a f:1"}},
		{"no line end", "apiVersion: v1\nkind: Pod\nmetadata: {name: a}", []string{"v1 Pod a f:1"}},
		{"windows", "\ufeffapiVersion: v1\r\nkind: Pod\r\nmetadata: {name: a}\r\n---\r\nkind: Node\r\n", []string{"v1 Pod a f:1", " Node  f:5"}},
		{
			"several",
			"# head\n\nkind: A\n---\nkind: B\n--- # more\nkind: C\n--- {kind: D}\n...\n%YAML 1.1\n---\nkind: E\n",
			[]string{" A  f:1", " B  f:5", " C  f:6", " D  f:8", " E  f:12"},
		},
		{"marker in a text", "kind: A\nmetadata:\n  name: |\n    --- x\n    ---\n", []string{" A --- x\n---\n f:1"}},
		{"JSON", ` {"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"}}`, []string{"v1 Pod a f:1"}},
		{"JSON stream", "{\"kind\":\"A\"}\n\n{\"kind\":\n\"B\"} {\"kind\":\"C\"}\n---\n{\"kind\":\"D\"}", []string{" A  f:1", " B  f:3", " C  f:4", " D  f:6"}},
		{"flow style", "{kind: A, metadata: {name: x}}", []string{" A x f:1"}},
		{
			"list",
			"apiVersion: v1\nkind: List\nitems:\n- kind: A\n  metadata: {name: x}\n- apiVersion: v1\n  kind: PodList\n  items: [{metadata: {name: z}}]\n",
			[]string{" A x f:1: items[0]", "v1 Pod z f:1: items[1].items[0]"},
		},
		{"an error leaves the rest", "kind: A\n---\nkind: [\n---\nkind: C\n", []string{" A  f:1", "error f:3: ", " C  f:5"}},
		{"the errors' lines", "kind: A\n---\nkind: B\nkind: C\na: 1\na: 2\n", []string{" A  f:1", "error f:3: yaml: line 4: ", "error f:3: yaml: line 6: "}},
		{"broken JSON", `{"kind":"A",}`, []string{" A  f:1"}}, // it is YAML
		{"more broken JSON", `{"kind":`, []string{"error f:1: "}},
		{"no object", "- kind: A\n", []string{"error f:1: must be a JSON object"}},
		{"text", "hello\n", []string{"error f:1: must be a JSON object"}},
		{"no kind", "a: b\n---\nkind: List\nitems: [{a: b}, {kind: A}]\n", []string{"error f:1: kind: required", " A  f:3: items[1]", "error f:3: items[0].kind: required"}},
		{"wrong kind", "kind: 7\n", []string{"error f:1: kind: "}},
		{
			"misspelt kinds",
			"apiVersion: v1\nkind: Servcie\n---\napiVersion: discovery.k8s.io/v1\nkind: Endpointslice\n---\napiVersion: example.org/v1\nkind: Servcie\n" +
				"---\napiVersion: v1\nkind: List\nitems: [{apiVersion: v1, kind: pod}, {apiVersion: v1, kind: Pod}]\n",
			[]string{
				`error f:1: kind: there is no "Servcie" in v1`,
				`error f:4: kind: there is no "Endpointslice" in discovery.k8s.io/v1`, "example.org/v1 Servcie  f:7",
				"v1 Pod  f:10: items[1]", `error f:10: items[0].kind: there is no "pod" in v1`,
			},
		},
	} {
		got := describeParsed("f", c.text)
		if !slices.EqualFunc(got, c.want, func(g, w string) bool {
			return g == w || strings.HasPrefix(w, "error") && strings.HasPrefix(g, w)
		}) {
			t.Errorf("%s: %q, want %q", c.what, got, c.want)
		}
	}
}

func TestAll(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"b.yaml":      "kind: B1\n---\nkind: B2\n",
		"a.json":      `{"kind":"A"}`,
		"sub/c.yml":   "kind: C",
		"notes.txt":   "kind: no",
		".git/d.yaml": "kind: no",
		".e.yaml":     "kind: no",
		"one":         "kind: One",
	} {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if l, err := net.Listen("unix", filepath.Join(dir, "socket.yaml")); err == nil { // not on every system
		defer l.Close()
	}

	kinds := func(stdin string, paths ...string) (got []string, errs []error) {
		for o, err := range All(strings.NewReader(stdin), paths...) {
			if err != nil {
				errs = append(errs, err)
			} else {
				got = append(got, o.Kind)
			}
		}
		return got, errs
	}

	for _, c := range []struct {
		paths []string
		want  string
		errs  int
	}{
		{nil, "In", 0},
		{[]string{"-"}, "In", 0},
		{[]string{dir}, "A B1 B2 C", 0},
		{[]string{filepath.Join(dir, "one"), "-", filepath.Join(dir, "sub")}, "One In C", 0},
		{[]string{filepath.Join(dir, "none"), filepath.Join(dir, "one")}, "One", 1},
		{[]string{t.TempDir()}, "", 1},
	} {
		got, errs := kinds("kind: In", c.paths...)
		if strings.Join(got, " ") != c.want || len(errs) != c.errs {
			t.Errorf("%q: %q, %v; want %s and %d errors", c.paths, got, errs, c.want, c.errs)
		}
	}

	if _, errs := kinds("", filepath.Join(dir, "none")); len(errs) != 1 || !errors.Is(errs[0], fs.ErrNotExist) {
		t.Errorf("a file that is not there: %v", errs)
	}

	n := 0
	for range All(strings.NewReader(""), dir, dir) {
		n++
		if n == 2 {
			break
		}
	}
}

func TestDecode(t *testing.T) {
	var got []string
	for o, err := range Parse("pods.yaml", []byte(`
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: shop}
---
apiVersion: v1
kind: Pod
metadata: {name: web, nmespace: shop}
spec: {hostname: a_b}
`)) {
		if err != nil {
			t.Fatal(err)
		}

		var p clusterparts.Pod
		if err := o.Decode(&p); err != nil {
			var fe *clusterparts.FieldError
			if !errors.As(err, &fe) || strings.Count("\n"+err.Error(), "\npods.yaml:6: Pod default/web: ") != 2 {
				t.Errorf("error %v", err)
			}
			continue
		}

		got = append(got, p.Key())
	}

	if !slices.Equal(got, []string{"shop/web"}) {
		t.Errorf("pods %q", got)
	}
}

// Files are reread once they stop changing, and periodically if they never stop.
func TestFilesChanged(t *testing.T) {
	f := Files{read: "0", seen: "0"}
	got := ""
	for _, now := range strings.Split("0 1 1 1 2 1 2 2 a b c d e f g h i j k l l l", " ") {
		if f.shouldReload(now) {
			got += now
		}
	}

	if got != "12jl" {
		t.Errorf("read at %s", got)
	}
}

func FuzzParse(f *testing.F) {
	for _, s := range []string{
		"", "kind: A\n---\n{\"kind\":\"B\"}", "kind: List\nitems: [{kind: A}]\n", "--- |\n---\n...", "a: &a [*a]",
		"\xef\xbb\xbf%YAML\n--- x", "{\"a\":1}{", "? [a]\n: b",
	} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, text string) {
		lines := strings.Count(text, "\n") + 1
		for o, err := range Parse("f", []byte(text)) {
			if err != nil {
				continue
			}

			var line int
			if _, err := fmt.Sscanf(o.Source, "f:%d", &line); err != nil || line < 1 || line > lines {
				t.Errorf("source %q of a text of %d lines", o.Source, lines)
			}

			if o.Kind == "" || !json.Valid(o.Data) {
				t.Errorf("object %+v", o)
			}
		}
	})
}

func TestParseFilesAsEditorsSaveThem(t *testing.T) {
	const clean = "kind: A\nmetadata: {name: a}\n---\nkind: B\nmetadata: {name: b}\n"
	want := describeParsed("f", clean)
	for name, saved := range map[string]string{
		"UTF-16":  "\xff\xfe" + strings.Join(strings.Split(clean, ""), "\x00") + "\x00",
		"bare CR": strings.ReplaceAll(clean, "\n", "\r"),
	} {
		if got := describeParsed("f", saved); len(got) != 2 || !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
}

func TestPastedTextIsNamedWithItsLine(t *testing.T) {
	for last, want := range map[string]string{
		"\tname: a":           "line 5: a tab",
		"\u00a0\u00a0name: a": "line 5: a no-break space",
		"```":                 "line 5: a Markdown code fence",
	} {
		var got error
		for _, err := range Parse("a.yaml", []byte("kind: Pod\n---\nkind: Secret\nmetadata:\n"+last)) {
			got = err
		}

		if got == nil || !strings.Contains(got.Error(), want) {
			t.Errorf("%q gives %v; want %s", last, got, want)
		}
	}
}
