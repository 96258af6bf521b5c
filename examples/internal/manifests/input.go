package manifests

import (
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
// missing object is retained while some input is unreadable, because it may be in there. Problems are printed on
// standard error.
type Input struct {
	// OtherKinds decodes the objects that Kinds has no decoder for, and returns nil for one that is not used. Default:
	// none is.
	OtherKinds func(Object) clusterparts.Keyed

	// KeepsFiles has Read return the same values as before for a file with the same bytes, without parsing it. The
	// program must then not change them.
	KeepsFiles bool

	program string
	paths   []string
	kinds   Kinds
	stdin   io.Reader
	stderr  io.Writer

	lastValid map[string]clusterparts.Keyed // by kind and key; nil before the first read
	faults    int                           // problems since the last read began
	isPartial bool                          // the last read could not parse some input
	invalid   []clusterparts.Keyed
	files     map[fileVersion][]decoded // of the last read, with KeepsFiles
}

// NewInput returns an Input for the paths. It fails if one does not exist, so that a typo cannot lead to a partial
// configuration.
func NewInput(program string, paths []string, kinds Kinds, stdin io.Reader, stderr io.Writer) (*Input, error) {
	for _, p := range paths {
		if _, err := os.Stat(p); err != nil && p != "-" {
			return nil, fmt.Errorf("reading the manifests: %w", err)
		}
	}

	in := &Input{program: program, paths: paths, kinds: kinds, stdin: newReplayedStdin(stdin), stderr: stderr}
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

// IsPartial reports whether the last call of Read could not parse some input.
func (in *Input) IsPartial() bool { return in.isPartial }

// Invalid returns the values that decoders returned with an error, for the input of the last call of Read.
func (in *Input) Invalid() []clusterparts.Keyed { return in.invalid }

// Read returns the effective objects, by kind and key. On a reload, empty input is an error, because the files may be
// half written. With careful, empty or partly unreadable input is an error on the first read too. After an error the
// previous objects stay. An idle pipe blocks Read until ctx is done; Read must not be called again after that.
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
	r := in.readObjects()
	first, unread := in.lastValid == nil, r.unread
	in.isPartial = unread
	switch {
	case first && unread && r.count == 0:
		return nil, errors.New("the manifests cannot be read")
	case first && unread && careful:
		return nil, fmt.Errorf("some manifests cannot be read: state left by an earlier %s could be removed",
			in.program)
	case r.count == 0 && !unread && (careful || !first):
		return nil, errors.New("there is nothing in the manifests")
	}

	for _, key := range slices.Sorted(maps.Keys(r.others)) {
		if r.objects[key] != nil {
			places := slices.Insert(r.others[key], r.rank[key], r.from[key])
			in.Fault(fmt.Errorf("%s is in %s: only the one in %s counts",
				key, strings.Join(places, " and in "), r.from[key]))
		}
	}

	if unread || r.renamed {
		in.keepMissingObjects(r.objects)
	}

	in.lastValid = r.objects
	return in.lastValid, nil
}

// reading is the result of one pass over the manifests. Its maps are by kind and key.
type reading struct {
	objects map[string]clusterparts.Keyed // the effective ones
	from    map[string]string             // where each of them is
	others  map[string][]string           // places with a version that does not count
	rank    map[string]int                // how many of those precede the one that counts

	count   int  // objects of any kind
	unread  bool // some input was unreadable
	renamed bool // the name of a rejected object may be wrong
}

func (in *Input) readObjects() *reading {
	in.faults, in.invalid = 0, nil
	r := &reading{
		objects: map[string]clusterparts.Keyed{},
		from:    map[string]string{},
		others:  map[string][]string{},
		rank:    map[string]int{},
	}

	for d := range in.decodeFiles() {
		if d.isUnread {
			r.unread = true
			in.Fault(d.err)
		} else {
			r.count++
			if d.kind != "" {
				in.addObject(r, d)
			}
		}
	}

	return r
}

// addObject adds an object to r, falling back on its last valid value.
func (in *Input) addObject(r *reading, d decoded) {
	if d.err == nil {
		r.addVersion(d.kind+" "+d.value.Key(), d.value, d.source)
		return
	}

	in.Fault(d.err)
	in.invalid = append(in.invalid, d.value)
	key, renamed := rejectedObjectKey(d.err)
	last := in.lastValid[key]

	r.renamed = r.renamed || renamed && last == nil
	if r.addVersion(key, last, d.source) {
		in.Fault(fmt.Errorf("%s: %s keeps its last valid version", d.source, key))
	}
}

// addVersion records a version of an object, and reports whether it counts: the first that is not nil does.
func (r *reading) addVersion(key string, v clusterparts.Keyed, source string) bool {
	if v == nil || r.objects[key] != nil {
		if source != r.from[key] && !slices.Contains(r.others[key], source) {
			r.others[key] = append(r.others[key], source)
		}
		return false
	}

	r.objects[key], r.from[key] = v, source
	if n := len(r.others[key]); n > 0 {
		r.rank[key] = n
	}

	return true
}

// keepMissingObjects adds the last valid objects that all lacks.
func (in *Input) keepMissingObjects(all map[string]clusterparts.Keyed) {
	var missing []string
	for _, key := range slices.Sorted(maps.Keys(in.lastValid)) {
		if all[key] == nil {
			all[key], missing = in.lastValid[key], append(missing, key)
		}
	}

	if n := len(missing); n > 0 {
		in.Fault(fmt.Errorf("missing objects are kept until all files can be read: %s",
			strings.Join(missing[:min(n, 5)], ", ")+andMoreSuffix(n-5)))
	}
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
	return strings.Contains(group, ".") &&
		!slices.Contains([]string{"discovery.k8s.io", "networking.k8s.io", "gateway.networking.k8s.io"}, group)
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
