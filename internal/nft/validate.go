package nft

import (
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// Validate finds mistakes that the kernel would reject with a bare errno, or even accept: in names, references, and the
// lengths and order of elements. The error joins all of them.
func (p *Plan) Validate() error {
	faults := validation.FieldErrors{Object: "nft.Plan " + p.Table}
	if !ValidTableName(p.Table) {
		faults.Addf("Table", "must be 1 to 100 letters, digits, '-', '_'")
	}

	objects := planObjects{sets: map[string]*Set{}, chains: map[string]*Chain{}}
	for i := range p.Sets {
		s := &p.Sets[i]
		path := "Sets[" + s.Name + "]"
		if !validObjectName(s.Name) || objects.sets[s.Name] != nil {
			faults.Addf(path, "names are 1 to 100 letters, digits, '-', '_', and unique")
		}
		objects.sets[s.Name] = s
		s.validate(&faults, path)
	}

	for i := range p.Chains {
		c := &p.Chains[i]
		if !validObjectName(c.Name) || objects.chains[c.Name] != nil {
			faults.Addf("Chains["+c.Name+"]", "names are 1 to 100 letters, digits, '-', '_', and unique")
		}
		objects.chains[c.Name] = c
	}

	for name, s := range objects.sets { // batch.unversioned does not tell sets from chains
		if c := objects.chains[name]; c != nil && (s.Dynamic || c.isBase()) {
			faults.Addf("Sets["+name+"]", "a chain has this name too")
		}
	}

	// All names are known now, so the references can be checked.
	for i := range p.Sets {
		for j := range p.Sets[i].Elements {
			objects.validateVerdict(&faults, "Sets["+p.Sets[i].Name+"]", p.Sets[i].Elements[j].Verdict)
		}
	}
	for i := range p.Chains {
		objects.validateRules(&faults, &p.Chains[i])
	}

	return faults.Err()
}

// validate checks the types of the set, and the lengths and order of its elements.
func (s *Set) validate(faults *validation.FieldErrors, path string) {
	isKeyType := func(t Type) bool { return t.isKnown() && t != TypeVerdict }
	if len(s.Key) == 0 || len(s.Key) > 5 || !allTypes(s.Key, isKeyType) {
		faults.Addf(path+".Key", "must be 1 to 5 fields")
		return
	}
	if !allTypes(s.Data, Type.isKnown) || slices.Contains(s.Data, TypeVerdict) && !s.isVerdictMap() {
		faults.Addf(path+".Data", "must be fields of known types, or TypeVerdict alone")
		return
	}
	if s.Dynamic && s.Size == 0 {
		faults.Addf(path+".Size", "a dynamic set must have one")
	}

	for j := range s.Elements {
		e := &s.Elements[j]
		switch {
		case len(e.Key) != paddedLen(s.Key),
			e.End != "" && (!s.Interval || len(e.End) != paddedLen(s.Key) || e.End < e.Key):
			faults.Addf(path, "element %d: the key does not fit the set", j)
		case s.Data != nil && !s.isVerdictMap() && len(e.Data) != paddedLen(s.Data),
			s.Limits && len(e.Data) != 4,
			s.isVerdictMap() == (e.Verdict == nil):
			faults.Addf(path, "element %d: the data do not fit the map", j)
		case j > 0 && compareElements(s.Elements[j-1], *e) >= 0:
			faults.Addf(path, "element %d: elements must be sorted, no key twice", j)
		case j > 0 && s.Interval && len(s.Key) == 1 && s.Elements[j-1].lastKey() >= e.Key:
			faults.Addf(path, "element %d overlaps the one before", j)
		}
	}
}

// planObjects holds the sets and chains of a plan by name.
type planObjects struct {
	sets   map[string]*Set
	chains map[string]*Chain
}

// validateVerdict checks that v, which may be nil, jumps only to a regular chain.
func (o planObjects) validateVerdict(faults *validation.FieldErrors, path string, v *Verdict) {
	if v != nil && v.Chain != "" && (o.chains[v.Chain] == nil || o.chains[v.Chain].isBase()) {
		faults.Addf(path, "no regular chain %q", v.Chain)
	}
}

// validateRules checks the IDs of the rules of c, and the chains and sets that the rules refer to.
func (o planObjects) validateRules(faults *validation.FieldErrors, c *Chain) {
	ids := map[string]bool{}
	for _, r := range c.Rules {
		path := "Chains[" + c.Name + "].Rules[" + r.ID + "]"
		if r.ID == "" || len(r.ID) > 200 || strings.ContainsAny(r.ID, " #\x00") || ids[r.ID] {
			faults.Addf(path, "IDs are 1 to 200 bytes without space or '#', and unique in a chain")
		}
		ids[r.ID] = true

		for _, e := range r.Exprs {
			switch e := e.(type) {
			case *Verdict:
				o.validateVerdict(faults, path, e)
			case *Lookup:
				if s := o.sets[e.SetName]; s == nil || !s.fitsLookup(e) {
					faults.Addf(path, "no set %q of the required kind", e.SetName)
				}
			case *Dynset:
				if s := o.sets[e.SetName]; s == nil || !s.Dynamic || s.Data == nil {
					faults.Addf(path, "no dynamic map %q", e.SetName)
				}
			}
		}
	}
}

// fitsLookup reports whether s is of the kind that e expects: a plain set, a map of data, or a map of verdicts.
func (s *Set) fitsLookup(e *Lookup) bool {
	if !e.IsDestRegSet {
		return s.Data == nil
	}
	return s.Data != nil && s.isVerdictMap() == (e.DestRegister == regVerdict)
}

func allTypes(ts []Type, ok func(Type) bool) bool {
	return !slices.ContainsFunc(ts, func(t Type) bool { return !ok(t) })
}

// validObjectName excludes '.', which separates a name from its generation.
func validObjectName(s string) bool {
	return s != "" && len(s) <= 100 &&
		strings.Trim(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_") == "" &&
		!strings.ContainsAny(s, ". \x00\n")
}

// ValidTableName reports whether s can name a table.
func ValidTableName(s string) bool { return validObjectName(s) }
