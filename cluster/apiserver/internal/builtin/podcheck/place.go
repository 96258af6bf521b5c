package podcheck

import (
	"sync"

	"k8s.io/apimachinery/pkg/api/equality"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// place is a field of the object that is checked, and takes the field's faults. A field.Path would cost an allocation
// for each field of each valid pod, so a place builds its path only on demand.
type place struct {
	report *report
	step   int // an index into report.steps, or -1 for the root
}

// report is the state of one check.
type report struct {
	root   *field.Path
	steps  []step
	faults field.ErrorList
}

// step leads from a place to a member, to an entry of a map, or to an item of a list.
type step struct {
	parent int
	name   string
	index  int // or memberStep or keyStep
}

const (
	memberStep = -1
	keyStep    = -2
)

var reports = sync.Pool{New: func() any { return new(report) }}

// collect returns the faults that check finds. Its places are valid until check returns.
func collect(root *field.Path, check func(place)) field.ErrorList {
	r := reports.Get().(*report)
	r.root = root
	check(place{r, -1})

	faults := r.faults
	if cap(r.steps) <= 1<<14 { // one huge object is not to hold its memory for good
		*r = report{steps: r.steps[:0]}
		reports.Put(r)
	}

	return faults
}

func (at place) descend(name string, index int) place {
	at.report.steps = append(at.report.steps, step{at.step, name, index})
	return place{at.report, len(at.report.steps) - 1}
}

func (at place) in(member string) place { return at.descend(member, memberStep) }

func (at place) key(key string) place { return at.descend(key, keyStep) }

func (at place) item(index int) place { return at.descend("", index) }

func (at place) path() *field.Path {
	if at.step < 0 {
		return at.report.root
	}

	s := at.report.steps[at.step]
	parent := place{at.report, s.parent}.path()
	switch s.index {
	case memberStep:
		return parent.Child(s.name)
	case keyStep:
		return parent.Key(s.name)
	}

	return parent.Index(s.index)
}

func (at place) add(faults ...*field.Error) { at.report.faults = append(at.report.faults, faults...) }

func (at place) invalid(value any, why string) { at.add(field.Invalid(at.path(), value, why)) }

// invalidIf does not quote the value.
func (at place) invalidIf(isWrong bool, why string) {
	if isWrong {
		at.invalid(field.OmitValueType{}, why)
	}
}

func (at place) forbidIf(isWrong bool, why string) {
	if isWrong {
		at.add(field.Forbidden(at.path(), why))
	}
}

func (at place) requireIf(isMissing bool, why string) {
	if isMissing {
		at.add(field.Required(at.path(), why))
	}
}

// format returns what is wrong with a text.
type format = func(string) []string

func (at place) matches(text string, formats ...format) {
	for _, complain := range formats {
		for _, complaint := range complain(text) {
			at.invalid(text, complaint)
		}
	}
}

func (at place) optional(text string, formats ...format) {
	if text != "" {
		at.matches(text, formats...)
	}
}

func (at place) required(text string, formats ...format) {
	at.requireIf(text == "", "")
	at.optional(text, formats...)
}

func (at place) matchesIfSet(text *string, formats ...format) {
	if text != nil {
		at.matches(*text, formats...)
	}
}

func (at place) maxLength(text string, most int) {
	if len(text) > most {
		at.add(field.TooLong(at.path(), "", most))
	}
}

func (at place) maxItems(count, most int) {
	if count > most {
		at.add(field.TooMany(at.path(), count, most))
	}
}

// immutable does not quote the value, which may be large.
func (at place) immutable(old, now any) {
	at.invalidIf(!isSame(old, now), apivalidation.FieldImmutableErrorMsg)
}

func isSame(a, b any) bool { return equality.Semantic.DeepEqual(a, b) }
