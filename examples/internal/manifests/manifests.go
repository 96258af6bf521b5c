// Package manifests reads Kubernetes objects in YAML or JSON from files, directories and standard input. A file may hold
// several documents or Lists, such as the output of kubectl get -o yaml.
package manifests

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/examples/internal/cli"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"sigs.k8s.io/yaml"
)

// Object is one object, as JSON.
type Object struct {
	Kind       string
	APIVersion string
	Source     string // its location: "web.yaml:12", "all.json:1: items[3]"
	Data       []byte
}

// Decode unmarshals the object into a value such as a *clusterparts.Service. Each of the joined errors is prefixed with
// Source.
func (o Object) Decode(into any) error {
	err := json.Unmarshal(o.Data, into)
	if err == nil {
		return nil
	}
	faults := []error{err}
	if many, ok := err.(interface{ Unwrap() []error }); ok {
		faults = slices.Clone(many.Unwrap())
	}
	for i := range faults {
		faults[i] = fmt.Errorf("%s: %w", o.Source, faults[i])
	}
	return errors.Join(faults...)
}

// All yields the objects in the given files and directories, in order. "-", or no path at all, means stdin. Directories are
// searched recursively, in name order, for .yaml, .yml and .json files; hidden files (such as editor locks) and pipes are
// skipped. Unreadable input yields an error with its location, and iteration continues.
func All(stdin io.Reader, paths ...string) iter.Seq2[Object, error] {
	if len(paths) == 0 {
		paths = []string{"-"}
	}
	return func(yield func(Object, error) bool) {
		for _, p := range paths {
			for o, err := range readPath(stdin, p) {
				if !yield(o, err) {
					return
				}
			}
		}
	}
}

func readPath(stdin io.Reader, p string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		if p == "-" {
			b, err := io.ReadAll(stdin)
			if err != nil {
				yield(Object{}, fmt.Errorf("reading standard input: %w", err))
				return
			}
			Parse("stdin", b)(yield)
			return
		}
		files, err := listManifestFiles(p)
		if err != nil && !yield(Object{}, err) {
			return
		}
		for _, f := range files {
			b, err := os.ReadFile(f)
			if err != nil {
				if !yield(Object{}, err) {
					return
				}
				continue
			}
			for o, err := range Parse(f, b) {
				if !yield(o, err) {
					return
				}
			}
		}
	}
}

// listManifestFiles returns the manifests in a directory, or p itself if it is not a directory.
func listManifestFiles(p string) ([]string, error) {
	st, err := os.Stat(p)
	if err != nil {
		return nil, err
	}
	if !st.IsDir() {
		return []string{p}, nil
	}
	if p, err = filepath.EvalSymlinks(p); err != nil { // WalkDir does not follow symbolic links
		return nil, err
	}
	var files []string
	var errs []error
	err = filepath.WalkDir(p, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			errs = append(errs, err)
		case name != p && strings.HasPrefix(d.Name(), "."):
			if d.IsDir() {
				return fs.SkipDir
			}
		case !d.IsDir() && d.Type()&(fs.ModeNamedPipe|fs.ModeSocket|fs.ModeDevice) == 0 && slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name))):
			files = append(files, name)
		}
		return nil
	})
	if len(files) == 0 && err == nil && len(errs) == 0 {
		err = fmt.Errorf("%s: no .yaml, .yml or .json file in it", p)
	}
	return files, errors.Join(append(errs, err)...)
}

// Parse yields the objects in text. name is used in Source and in errors.
func Parse(name string, text []byte) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		text, err := cli.DecodeText(text)
		if err != nil {
			yield(Object{}, fmt.Errorf("%s: %w", name, err))
			return
		}
		for d := range splitDocuments(text) {
			for v, err := range d.jsonValues() {
				source := fmt.Sprintf("%s:%d", name, v.line)
				if err != nil {
					if !yield(Object{}, fmt.Errorf("%s: %w", source, err)) {
						return
					}
					continue
				}
				objects, faults := manifest.Objects(v.text)
				for _, o := range objects {
					at := source
					if o.Path != "" {
						at += ": " + o.Path
					}
					if why := checkKind(o.Kind, o.APIVersion); why != "" {
						f := manifest.Fault{Path: "kind", Reason: why}
						if o.Path != "" {
							f = f.Under(o.Path)
						}
						faults = append(faults, f)
						continue
					}
					if !yield(Object{Kind: o.Kind, APIVersion: o.APIVersion, Source: at, Data: o.Data}, nil) {
						return
					}
				}
				for _, f := range faults {
					if !yield(Object{}, fmt.Errorf("%s: %s", source, f)) {
						return
					}
				}
			}
		}
	}
}

// knownKinds lists all kinds of the API versions that the programs read, as of Kubernetes 1.37.
var knownKinds = map[string][]string{
	"v1": {
		"Binding", "ComponentStatus", "ConfigMap", "Endpoints", "Event", "LimitRange", "Namespace", "Node", "PersistentVolume", "PersistentVolumeClaim",
		"Pod", "PodTemplate", "ReplicationController", "ResourceQuota", "Secret", "Service", "ServiceAccount",
	},
	"apps/v1":              {"ControllerRevision", "DaemonSet", "Deployment", "ReplicaSet", "StatefulSet"},
	"batch/v1":             {"CronJob", "Job"},
	"discovery.k8s.io/v1":  {"EndpointSlice"},
	"networking.k8s.io/v1": {"IPAddress", "Ingress", "IngressClass", "NetworkPolicy", "ServiceCIDR"},
	"policy/v1":            {"Eviction", "PodDisruptionBudget"},
	"storage.k8s.io/v1":    {"CSIDriver", "CSINode", "CSIStorageCapacity", "StorageClass", "VolumeAttachment", "VolumeAttributesClass"},
}

// checkKind returns why a kind is invalid, or "". Programs skip kinds that they do not use, so a typo would otherwise go
// unnoticed.
func checkKind(kind, version string) string {
	all, known := knownKinds[version]
	switch {
	case kind == "":
		return "required"
	case known && !slices.Contains(all, kind):
		return fmt.Sprintf("there is no %q in %s", kind, version)
	}
	return ""
}

// document is one YAML document or JSON value, with the number of its first line.
type document struct {
	text []byte
	line int
}

// splitDocuments splits text at YAML document markers. YAML forbids these at the start of any content line, so no parsing is
// needed.
func splitDocuments(text []byte) iter.Seq[document] {
	return func(yield func(document) bool) {
		d := document{line: 1}
		for n := 1; len(text) > 0; n++ {
			line := text
			if i := bytes.IndexByte(text, '\n'); i >= 0 {
				line = text[:i+1]
			}
			text = text[len(line):]
			switch {
			case isDocumentMarker(line, "---"):
				if !yield(d) {
					return
				}
				d = document{text: append([]byte("   "), line[3:]...), line: n} // "--- {kind: Pod}" is content
			case isDocumentMarker(line, "..."):
				if !yield(d) {
					return
				}
				d = document{line: n + 1}
			case line[0] == '%' && len(bytes.TrimSpace(d.text)) == 0: // a directive
				d = document{line: n + 1}
			default:
				d.text = append(d.text, line...)
			}
		}
		yield(d)
	}
}

func isDocumentMarker(line []byte, m string) bool {
	rest, ok := bytes.CutPrefix(line, []byte(m))
	return ok && (len(rest) == 0 || strings.ContainsRune(" \t\r\n", rune(rest[0])))
}

// jsonValues yields a YAML document as one JSON value, or each value of a JSON stream. Empty and null documents yield
// nothing.
func (d document) jsonValues() iter.Seq2[document, error] {
	return func(yield func(document, error) bool) {
		if t := bytes.TrimSpace(d.text); len(t) == 0 || t[0] != '{' || !d.yieldJSON(yield) {
			d.yieldYAML(yield)
		}
	}
}

// yieldJSON yields the values of a document that is entirely JSON. Otherwise it yields nothing and returns false.
func (d document) yieldJSON(yield func(document, error) bool) bool {
	var all []document
	dec := json.NewDecoder(bytes.NewReader(d.text))
	line, counted := d.line, 0
	for {
		var v json.RawMessage
		err := dec.Decode(&v)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return false
		}
		start := int(dec.InputOffset()) - len(v)
		line, counted = line+bytes.Count(d.text[counted:start], []byte("\n")), start
		all = append(all, document{v, line})
	}
	for _, v := range all {
		if !yield(v, nil) {
			break
		}
	}
	return true
}

func (d document) yieldYAML(yield func(document, error) bool) {
	skipped := len(d.text) - len(bytes.TrimLeft(d.text, " \t\r\n"))
	first := d.line + bytes.Count(d.text[:skipped], []byte("\n"))
	b, err := yaml.YAMLToJSONStrict(d.text)
	if err != nil {
		// Parse again with leading blank lines, so that the error has the file's line numbers.
		if _, e := yaml.YAMLToJSONStrict(append(bytes.Repeat([]byte("\n"), d.line-1), d.text...)); e != nil {
			err = e
		}
		// Multiple errors come as indented lines below a heading.
		for _, fault := range strings.Split(strings.TrimPrefix(err.Error(), "yaml: unmarshal errors:\n  "), "\n  ") {
			if !yield(document{line: first}, errors.New("yaml: "+strings.TrimPrefix(fault, "yaml: "))) {
				return
			}
		}
		return
	}
	if string(b) != "null" {
		yield(document{b, first}, nil)
	}
}
