package gateway

import (
	"io"
	"net/http"
	"net/textproto"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// headerSpellings is Config.HeaderSpellings. It is a list, since each message goes through all of it.
type headerSpellings []headerSpelling

type headerSpelling struct{ canonical, spelt string }

func checkHeaderSpellings(faults *validation.FieldErrors, spellings []string) {
	for i, spelling := range spellings {
		if name := http.CanonicalHeaderKey(spelling); !isToken(name) || isFramingHeader(name) || name == "Host" {
			faults.Add(element("HeaderSpellings", i),
				"must be the name of a header, other than Host and those that frame a message")
		}
	}
}

func newHeaderSpellings(spellings []string) (all headerSpellings) {
	for _, spelt := range slices.Concat([]string{"SOAPAction"}, spellings) {
		canonical := http.CanonicalHeaderKey(spelt)
		all = append(slices.DeleteFunc(all, func(s headerSpelling) bool {
			return s.canonical == canonical
		}), headerSpelling{canonical, spelt})
	}
	return all
}

// writeHeader is Header.Write with the spellings, and quicker. It is for a writer that keeps its error, or has none.
//
//nolint:errcheck // see above
func (all headerSpellings) writeHeader(w io.StringWriter, h http.Header) {
	names := make([]string, 0, 32)
	for name := range h {
		if isToken(name) {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	for _, name := range names {
		values := h[name]
		for _, s := range all {
			if s.canonical == name {
				name = s.spelt
			}
		}

		for _, value := range values {
			if strings.IndexByte(value, '\n') >= 0 || strings.IndexByte(value, '\r') >= 0 {
				value = lineEndsAsSpaces.Replace(value)
			}
			w.WriteString(name)
			w.WriteString(": ")
			w.WriteString(textproto.TrimString(value))
			w.WriteString("\r\n")
		}
	}
}

var lineEndsAsSpaces = strings.NewReplacer("\n", " ", "\r", " ")

// respell is for the header of a response. The canonical names stay without values, or the server would add its own
// Date.
func (all headerSpellings) respell(h http.Header) {
	for _, s := range all {
		if values := h[s.canonical]; len(values) > 0 {
			h[s.canonical] = nil
			h[s.spelt] = values
		}
	}
}
