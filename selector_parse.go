package clusterparts

import (
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// maxQuotedSelector is how many bytes of a selector each of its errors quotes.
const maxQuotedSelector = 128

// ParseSelector parses a selector in the syntax of kubectl -l: comma-separated requirements, all of which must
// be met. An empty string selects everything.
//
//	app=web              app==web is the same
//	app!=web             also matches if the key is missing
//	tier in (a,b)        a value may be empty: "tier in (a,)", "tier="
//	tier notin (a,b)     also matches if the key is missing
//	canary               the key exists, with any value
//	!canary              the key does not exist
//
// The error is a [*FieldError], or several joined.
func ParseSelector(s string) (*Selector, error) {
	p := selectorParser{rest: s}
	reqs, err := p.parseRequirements()

	object := fmt.Sprintf("Selector %q", abbreviate(s, maxQuotedSelector))
	if err != nil {
		return nil, &FieldError{object, "", fmt.Sprintf("%v, at byte %d", err, len(s)-len(p.rest))}
	}

	var f manifest.Faults
	sel := buildSelector(&f, nil, reqs)
	if len(f) == 0 {
		return sel, nil
	}

	f = nil
	for _, r := range reqs {
		// The key identifies a requirement better than its index.
		r.validateFields(&f, abbreviate(r.Key, maxRepeatedBytes))
	}

	return nil, joinFieldErrors(f, object)
}

// selectorParser consumes its input from the front of rest.
type selectorParser struct{ rest string }

// Characters that end a word, and characters that separate words.
const (
	selectorPunctuation = "=!(),<>"
	selectorSpace       = " \t\r\n"
)

func (p *selectorParser) skipSpace() { p.rest = strings.TrimLeft(p.rest, selectorSpace) }

// acceptToken consumes token if it comes next.
func (p *selectorParser) acceptToken(token string) bool {
	p.skipSpace()
	rest, ok := strings.CutPrefix(p.rest, token)
	if ok {
		p.rest = rest
	}
	return ok
}

// scanWord consumes a key, a value or a keyword operator. The result may be empty.
func (p *selectorParser) scanWord() string {
	p.skipSpace()
	n := strings.IndexAny(p.rest, selectorPunctuation+selectorSpace)
	if n < 0 {
		n = len(p.rest)
	}
	w := p.rest[:n]
	p.rest = p.rest[n:]
	return w
}

func (p *selectorParser) syntaxError(what string) error {
	p.skipSpace()
	if p.rest == "" {
		return fmt.Errorf("expected %s, but it ends", what)
	}
	ahead := *p
	if w := ahead.scanWord(); w != "" {
		return fmt.Errorf("expected %s, not %q", what, w)
	}
	return fmt.Errorf("expected %s, not %q", what, p.rest[:1])
}

func (p *selectorParser) parseRequirements() ([]Requirement, error) {
	var all []Requirement
	for p.skipSpace(); p.rest != "" || len(all) > 0; {
		r, err := p.parseRequirement()
		if err != nil {
			return nil, err
		}

		all = append(all, r)
		p.skipSpace()
		if p.rest == "" {
			break
		}
		if !p.acceptToken(",") {
			return nil, p.syntaxError("',' or the end")
		}
	}

	return all, nil
}

func (p *selectorParser) parseRequirement() (r Requirement, err error) {
	absent := p.acceptToken("!")
	r.Key = p.scanWord()
	if r.Key == "" {
		return r, p.syntaxError("a key")
	}

	p.skipSpace()
	if p.rest == "" || p.rest[0] == ',' || absent {
		r.Operator = OpExists
		if absent {
			r.Operator = OpDoesNotExist
		}
		return r, nil
	}

	switch {
	case p.acceptToken("!="):
		r.Operator = OpNotIn
		r.Values = []string{p.scanWord()}
	case p.acceptToken("=="), p.acceptToken("="):
		r.Operator = OpIn
		r.Values = []string{p.scanWord()}
	default:
		before := p.rest
		switch p.scanWord() {
		case "in":
			r.Operator = OpIn
		case "notin":
			r.Operator = OpNotIn
		default:
			p.rest = before
			return r, p.syntaxError("=, ==, !=, in, notin or ','")
		}

		r.Values, err = p.parseValues()
	}

	return r, err
}

func (p *selectorParser) parseValues() ([]string, error) {
	if !p.acceptToken("(") {
		return nil, p.syntaxError("'('")
	}

	var vs []string
	for {
		vs = append(vs, p.scanWord())
		switch {
		case p.acceptToken(","):
		case p.acceptToken(")"):
			return vs, nil
		default:
			return nil, p.syntaxError("',' or ')'")
		}
	}
}
