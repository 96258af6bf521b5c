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

	sets, chains := map[string]*Set{}, map[string]*Chain{}
	for i := range p.Sets {
		s := &p.Sets[i]
		path := "Sets[" + s.Name + "]"
		if !validObjectName(s.Name) || sets[s.Name] != nil {
			faults.Addf(path, "names are 1 to 100 letters, digits, '-', '_', and unique")
		}

		sets[s.Name] = s
		if len(s.Key) == 0 || !allTypes(s.Key, func(t Type) bool { return t.isKnown() && t != TypeVerdict }) ||
			len(s.Key) > 5 {
			faults.Addf(path+".Key", "must be 1 to 5 fields")
			continue
		}

		if !allTypes(s.Data, func(t Type) bool {
			return t.isKnown()
		}) || slices.Contains(s.Data, TypeVerdict) && !s.isVerdictMap() {
			faults.Addf(path+".Data", "must be fields of known types, or TypeVerdict alone")
			continue
		}

		if s.Dynamic && s.Size == 0 {
			faults.Addf(path+".Size", "a dynamic set must have one")
		}

		for j := range s.Elements {
			e := &s.Elements[j]
			switch {
			case len(e.Key) != paddedLen(s.Key) ||
				e.End != "" && (!s.Interval || len(e.End) != paddedLen(s.Key) || e.End < e.Key):
				faults.Addf(path, "element %d: the key does not fit the set", j)
			case s.Data != nil && !s.isVerdictMap() && len(e.Data) != paddedLen(s.Data), s.Limits &&
				len(e.Data) != 4, s.isVerdictMap() == (e.Verdict == nil):
				faults.Addf(path, "element %d: the data do not fit the map", j)
			case j > 0 && compareElements(s.Elements[j-1], *e) >= 0:
				faults.Addf(path, "element %d: elements must be sorted, no key twice", j)
			case j > 0 && s.Interval && len(s.Key) == 1 && s.Elements[j-1].lastKey() >= e.Key:
				faults.Addf(path, "element %d overlaps the one before", j)
			}
		}
	}

	for i := range p.Chains {
		c := &p.Chains[i]
		if !validObjectName(c.Name) || chains[c.Name] != nil {
			faults.Addf("Chains["+c.Name+"]", "names are 1 to 100 letters, digits, '-', '_', and unique")
		}
		chains[c.Name] = c
	}

	for name, s := range sets { // batch.unversioned does not tell sets from chains
		if c := chains[name]; c != nil && (s.Dynamic || c.isBase()) {
			faults.Addf("Sets["+name+"]", "a chain has this name too")
		}
	}

	target := func(path string, v *Verdict) {
		if v != nil && v.Chain != "" && (chains[v.Chain] == nil || chains[v.Chain].isBase()) {
			faults.Addf(path, "no regular chain %q", v.Chain)
		}
	}

	for i := range p.Sets {
		for j := range p.Sets[i].Elements {
			target("Sets["+p.Sets[i].Name+"]", p.Sets[i].Elements[j].Verdict)
		}
	}

	for i := range p.Chains {
		ids := map[string]bool{}
		for _, r := range p.Chains[i].Rules {
			path := "Chains[" + p.Chains[i].Name + "].Rules[" + r.ID + "]"
			if r.ID == "" || len(r.ID) > 200 || strings.ContainsAny(r.ID, " #\x00") || ids[r.ID] {
				faults.Addf(path, "IDs are 1 to 200 bytes without space or '#', and unique in a chain")
			}

			ids[r.ID] = true
			for _, e := range r.Exprs {
				switch e := e.(type) {
				case *Verdict:
					target(path, e)
				case *Lookup:
					s := sets[e.SetName]
					if s == nil || e.IsDestRegSet != (s.Data != nil) ||
						e.IsDestRegSet && s.isVerdictMap() != (e.DestRegister == regVerdict) {
						faults.Addf(path, "no set %q of the required kind", e.SetName)
					}
				case *Dynset:
					if s := sets[e.SetName]; s == nil || !s.Dynamic || s.Data == nil {
						faults.Addf(path, "no dynamic map %q", e.SetName)
					}
				}
			}
		}
	}

	return faults.Err()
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
