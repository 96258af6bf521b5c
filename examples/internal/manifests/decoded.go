package manifests

import (
	"crypto/sha256"
	"iter"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// decoded is what has become of one object, or of a piece of input that cannot be parsed.
type decoded struct {
	kind     string // with its group if it is from OtherKinds; empty if the program does not use it
	source   string
	value    clusterparts.Keyed
	err      error
	isUnread bool // err is the parser's
}

// fileVersion has the name too, which the locations in errors begin with.
type fileVersion struct {
	name string
	sum  [sha256.Size]byte
}

// decodeFiles yields what is in all files.
func (in *Input) decodeFiles() iter.Seq[decoded] {
	return func(yield func(decoded) bool) {
		kept := map[fileVersion][]decoded{}
		for f, err := range readFiles(in.stdin, in.paths) {
			all := []decoded{{err: err, isUnread: true}}
			if err == nil && in.KeepsFiles {
				version, isKnown := fileVersion{f.name, sha256.Sum256(f.text)}, false
				all, isKnown = in.files[version]
				if !isKnown {
					all = in.decodeFile(f)
				}
				kept[version] = all
			} else if err == nil {
				all = in.decodeFile(f)
			}

			for _, d := range all {
				if !yield(d) {
					return
				}
			}
		}

		in.files = kept
	}
}

// decodeFile decodes each object as soon as it is parsed, so that its text can be freed.
func (in *Input) decodeFile(f file) (all []decoded) {
	for obj, err := range Parse(f.name, f.text) {
		d := decoded{source: obj.Source, err: err, isUnread: err != nil}
		switch decode := in.kinds[obj.Kind]; {
		case err != nil:
		case decode != nil && !obj.isForeignKind():
			d.kind = obj.Kind
			d.value, d.err = decode(obj)
		case in.OtherKinds != nil:
			d.value = in.OtherKinds(obj)
			if d.value != nil {
				group, _, _ := strings.Cut(obj.APIVersion, "/")
				d.kind = obj.Kind + "." + group
			}
		}

		all = append(all, d)
	}

	return all
}
