package manifests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/cli"
)

// Kinds maps each object kind that a program uses to its decoder: see [As].
type Kinds map[string]func(Object) (clusterparts.Keyed, error)

// As decodes an object as a T.
func As[T clusterparts.Keyed](obj Object) (clusterparts.Keyed, error) {
	var v T
	err := obj.Decode(&v)
	return v, err
}

// Input is a set of manifests that a program reloads when they change. An invalid object keeps its last valid value. A
// missing object is retained while some input is unreadable, because it may be in there. Problems are printed on standard
// error.
type Input struct {
	program   string
	paths     []string
	kinds     Kinds
	stdin     io.Reader
	stdinCopy bytes.Buffer // replayed on each reload
	stderr    io.Writer

	lastValid map[string]clusterparts.Keyed // by kind and key; nil before the first read
	faults    int                           // problems since the last read began
}

// NewInput returns an Input for the paths. It fails if one does not exist, so that a typo cannot lead to a partial
// configuration.
func NewInput(program string, paths []string, kinds Kinds, stdin io.Reader, stderr io.Writer) (*Input, error) {
	for _, p := range paths {
		if _, err := os.Stat(p); err != nil && p != "-" {
			return nil, err
		}
	}
	in := &Input{program: program, paths: paths, kinds: kinds, stderr: stderr}
	in.stdin = io.TeeReader(stdin, &in.stdinCopy)
	if f, ok := stdin.(*os.File); ok && cli.IsTerminal(f) && (len(paths) == 0 || slices.Contains(paths, "-")) {
		fmt.Fprintf(stderr, "%s: reading manifests from the terminal; end with Ctrl-D\n", program)
	}
	return in, nil
}

// Fault prints and counts each line of err.
func (in *Input) Fault(err error) {
	for text := range strings.SplitSeq(err.Error(), "\n") {
		in.faults++
		in.Say("%s", text)
	}
}

// Say prints a line on standard error.
func (in *Input) Say(format string, args ...any) {
	fmt.Fprintf(in.stderr, in.program+": "+format+"\n", args...)
}

// Faults returns the number of problems since the last call of Read began.
func (in *Input) Faults() int { return in.faults }

// Read returns the effective objects, by kind and key. On a reload, empty input is an error, because the files may be half
// written. With careful, empty or partly unreadable input is an error on the first read too. After an error the previous
// objects stay. An idle pipe blocks Read until ctx is done; Read must not be called again after that.
func (in *Input) Read(ctx context.Context, careful bool) (map[string]clusterparts.Keyed, error) {
	done := make(chan struct{})
	var all map[string]clusterparts.Keyed
	var err error
	go func() {
		defer close(done)
		all, err = in.reloadManifests(careful)
	}()
	select {
	case <-done:
		return all, err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (in *Input) reloadManifests(careful bool) (map[string]clusterparts.Keyed, error) {
	objects, unread := in.readObjects()
	first := in.lastValid == nil
	switch {
	case first && unread && len(objects) == 0:
		return nil, errors.New("the manifests cannot be read")
	case first && unread && careful:
		return nil, fmt.Errorf("some manifests cannot be read: state left by an earlier %s could be removed", in.program)
	case len(objects) == 0 && !unread && (careful || !first):
		return nil, errors.New("there is nothing in the manifests")
	}
	in.lastValid = in.decodeObjects(objects, unread)
	return in.lastValid, nil
}

// readObjects parses the manifests, and reports whether some input was unreadable.
func (in *Input) readObjects() (all []Object, unread bool) {
	in.faults = 0
	for obj, err := range All(in.stdin, in.paths...) {
		if err != nil {
			unread = true
			in.Fault(err)
			continue
		}
		all = append(all, obj)
	}
	in.stdin = bytes.NewReader(in.stdinCopy.Bytes())
	return all, unread
}

// decodeObjects returns the effective objects, falling back on last valid values.
func (in *Input) decodeObjects(objects []Object, unread bool) map[string]clusterparts.Keyed {
	all, from, places := map[string]clusterparts.Keyed{}, map[string]string{}, map[string][]string{}
	for _, obj := range objects {
		decode := in.kinds[obj.Kind]
		if decode == nil || obj.isForeignKind() {
			continue
		}
		v, err := decode(obj)
		var key string
		if err != nil {
			in.Fault(err)
			var renamed bool
			key, renamed = rejectedObjectKey(err)
			if last := in.lastValid[key]; last == nil {
				unread = unread || renamed
			} else if all[key] == nil {
				all[key], from[key] = last, obj.Source
				in.Fault(fmt.Errorf("%s: %s keeps its last valid version", obj.Source, key))
			}
		} else if key = obj.Kind + " " + v.Key(); all[key] == nil {
			all[key], from[key] = v, obj.Source
		}
		if !slices.Contains(places[key], obj.Source) {
			places[key] = append(places[key], obj.Source)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(places)) {
		if all[key] != nil && len(places[key]) > 1 {
			in.Fault(fmt.Errorf("%s is in %s: only the one in %s counts", key, strings.Join(places[key], " and in "), from[key]))
		}
	}
	if !unread {
		return all
	}
	var missing []string
	for _, key := range slices.Sorted(maps.Keys(in.lastValid)) {
		if all[key] == nil {
			all[key], missing = in.lastValid[key], append(missing, key)
		}
	}
	if n := len(missing); n > 0 {
		in.Fault(fmt.Errorf("missing objects are kept until all files can be read: %s", strings.Join(missing[:min(n, 5)], ", ")+andMoreSuffix(n-5)))
	}
	return all
}

func andMoreSuffix(n int) string {
	if n <= 0 {
		return ""
	}
	return fmt.Sprintf(" and %d more", n)
}

// isForeignKind reports whether the object belongs to another API group that may reuse a kind's name, such as Knative's
// Service.
func (o Object) isForeignKind() bool {
	group, _, _ := strings.Cut(o.APIVersion, "/")
	return strings.Contains(group, ".") && group != "discovery.k8s.io"
}

// rejectedObjectKey returns the kind and key of the object that err is about, and whether the name itself may be wrong.
func rejectedObjectKey(err error) (key string, renamed bool) {
	if many, ok := err.(interface{ Unwrap() []error }); ok {
		for _, err := range many.Unwrap() {
			k, r := rejectedObjectKey(err)
			key, renamed = k, renamed || r
		}
		return key, renamed
	}
	var refused *clusterparts.FieldError
	if !errors.As(err, &refused) {
		return "", true
	}
	return refused.Object, strings.HasPrefix(refused.Path, "metadata")
}
