package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/service/proxy"
)

// TestReload changes files in a directory, and checks the loaded objects and the messages.
func TestReload(t *testing.T) {
	is := func(name string, n int) string {
		return fmt.Sprintf("---\napiVersion: v1\nkind: Service\nmetadata: {name: %s}\nspec: {clusterIP: 10.0.0.%d, ports: [{port: 80}]}\n", name, n)
	}

	bad := strings.NewReplacer("80", "0", "10.0.0.1", "x").Replace(is("web", 1))
	dir := t.TempDir()
	a, b := filepath.Join(dir, "a.yaml"), filepath.Join(dir, "b.yaml")
	var errs strings.Builder

	in, err := newInput(options{paths: []string{dir}}, nil, &errs)
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		what, a, b string // the files; empty: not there
		want       string
		says       []string // beginnings of lines
	}{
		{"two", is("db", 9), is("web", 1), "db=9 web=1", nil},
		{"one is refused", is("db", 8), bad, "db=8 web=1", []string{
			b + ":2: Service default/web: spec.clusterIPs[0]: ",
			b + ":2: Service default/web: spec.ports[0].port: ",
			b + ":2: Service default/web keeps its last valid version",
		}},
		{"its name is refused", is("db", 7), strings.Replace(is("web", 2), "name", "nname", 1), "db=7 web=1", []string{
			b + ":2: Service: metadata.nname: ",
			b + ":2: Service: metadata.name: ",
			"missing objects are kept until all files can be read: Service default/web",
		}},
		{"mended", is("db", 7), is("web", 2), "db=7 web=2", nil},
		{
			"its kind is misspelt",
			is("db", 7),
			strings.Replace(is("web", 3), "Service", "Servcie", 1),
			"db=7 web=2",
			[]string{
				b + `:2: kind: there is no "Servcie" in v1`,
				"missing objects are kept until all files can be read: Service default/web",
			},
		},
		{"half written", is("db", 6), is("web", 2)[:80] + "\n", "db=6 web=2", []string{b + ":2: yaml: line ", "missing objects are kept until all files can be read"}},
		{"removed", is("db", 6), "", "db=6", nil},
		{"in two files", is("db", 6), is("db", 5) + is("web", 1), "db=6 web=1", []string{
			"Service default/db is in " + a + ":2 and in " + b + ":2: only the one in " + a + ":2 counts",
		}},
		{"the first of them is refused", strings.Replace(bad, "web", "db", 1), is("db", 5), "db=6", []string{
			a + ":2: Service default/db: spec.clusterIPs[0]: ",
			a + ":2: Service default/db: spec.ports[0].port: ",
			a + ":2: Service default/db keeps its last valid version",
			"Service default/db is in " + a + ":2 and in " + b + ":2: only the one in " + a + ":2 counts",
		}},
		{"mended, and the second has gone", is("db", 6), "", "db=6", nil},
		{"the first has gone", "", is("db", 5), "db=5", nil},
		{"the folder is empty", "", "", "db=5", []string{dir + ": no .yaml, ", "missing objects are kept until all files can be read"}},
		{"nothing in it", "# nothing", "", "error", nil},
		{"somebody else's kind", is("db", 4), strings.Replace(is("db", 3), "v1", "serving.knative.dev/v1", 1), "db=4", nil},
	} {
		for name, text := range map[string]string{a: c.a, b: c.b} {
			err := os.Remove(name)
			if text != "" {
				err = os.WriteFile(name, []byte(text), 0o600)
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				t.Fatal(err)
			}
		}

		errs.Reset()
		got := "error"
		if tracker, err := in.loadTracker(t.Context()); err == nil {
			all, err := listFrontends(t.Context(), tracker, proxy.Config{}, nil)
			if err != nil {
				t.Fatal(err)
			}
			var each []string
			for _, f := range all {
				each = append(each, strings.TrimPrefix(f.Service, "default/")+"="+fmt.Sprint(f.Address.Addr().As4()[3]))
			}
			got = strings.Join(each, " ")
		}

		said := strings.Split(strings.TrimSuffix(errs.String(), "\n"), "\n")
		if errs.Len() == 0 {
			said = nil
		}
		if got != c.want || !slices.EqualFunc(said, c.says, func(l, want string) bool {
			return strings.HasPrefix(l, "vip: "+want)
		}) {
			t.Errorf("%s: %s, want %s; said %q", c.what, got, c.want, said)
		}
	}
}

// An unreadable file must not cause the rules of an earlier run to be removed.
func TestUnreadableInputDoesNotRemoveKeptRules(t *testing.T) {
	const manifests = "kind: Service\napiVersion: v1\nmetadata: {name: web}\nspec: {ports: [{port: 80}]}\n---\n{"
	for onClose, want := range map[proxy.OnClose]bool{proxy.Keep: false, proxy.Remove: true} {
		in, err := newInput(options{proxy: proxy.Config{OnClose: onClose}}, strings.NewReader(manifests), io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := in.loadTracker(t.Context()); (err == nil) != want {
			t.Errorf("OnClose %d: %v", onClose, err)
		}
	}
}
