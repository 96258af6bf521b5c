package workload

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// AccessModes is a set of ways to share a volume. The empty set means ReadWriteOnce. Its text form is the names of the
// modes, separated by commas.
type AccessModes uint8

// The access modes. As in Kubernetes, the modes say which pods may mount a volume, and do not make the volume
// read-only.
const (
	ReadWriteOnce    AccessModes = 1 << iota // the pods of one node
	ReadOnlyMany                             // readers on any nodes
	ReadWriteMany                            // writers on any nodes
	ReadWriteOncePod                         // one pod; it excludes the other modes
)

var accessModeNames = []string{"ReadWriteOnce", "ReadOnlyMany", "ReadWriteMany", "ReadWriteOncePod"}

// Names returns Kubernetes' names of the modes.
func (m AccessModes) Names() (names []string) {
	for i, name := range accessModeNames {
		if m.orDefault()&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return names
}

func (m AccessModes) String() string { return strings.Join(m.Names(), ",") }

// MarshalText returns the same text as String.
func (m AccessModes) MarshalText() ([]byte, error) { return []byte(m.String()), nil }

// UnmarshalText reads the text form. An unknown name is an error.
func (m *AccessModes) UnmarshalText(text []byte) error {
	*m = 0
	for name := range strings.SplitSeq(string(text), ",") {
		i := slices.Index(accessModeNames, name)
		if i < 0 {
			return fmt.Errorf("workload: %.40q is no access mode", name)
		}
		*m |= 1 << i
	}
	return nil
}

func (m AccessModes) orDefault() AccessModes { return cmp.Or(m, ReadWriteOnce) }

// offered is what claims may ask of a volume with these modes. The scheduler keeps a second pod away from any volume.
func (m AccessModes) offered() AccessModes {
	m = m.orDefault()
	if m&ReadWriteOnce != 0 {
		m |= ReadWriteOncePod
	}
	return m
}

func (v *validator) checkModes(path string, m AccessModes) {
	if m > ReadWriteOncePod {
		v.Add(path, "must be ReadWriteOncePod, or any of ReadWriteOnce, ReadOnlyMany and ReadWriteMany")
	}
}
