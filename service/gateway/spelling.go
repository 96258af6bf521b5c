package gateway

import (
	"io"
	"net/http"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// headerSpellings is Config.HeaderSpellings.
type headerSpellings struct {
	byName  map[string]string // canonical
	isSpelt map[string]bool   // the same names, as Header.WriteSubset takes them
}

func checkHeaderSpellings(faults *validation.FieldErrors, spellings []string) {
	for i, spelling := range spellings {
		if name := http.CanonicalHeaderKey(spelling); !isToken(name) || isFramingHeader(name) || name == "Host" {
			faults.Add(element("HeaderSpellings", i), "must be the name of a header, other than Host and those that frame a message")
		}
	}
}

func newHeaderSpellings(spellings []string) headerSpellings {
	s := headerSpellings{map[string]string{"Soapaction": "SOAPAction"}, map[string]bool{}}
	for _, spelling := range spellings {
		s.byName[http.CanonicalHeaderKey(spelling)] = spelling
	}
	for name := range s.byName {
		s.isSpelt[name] = true
	}
	return s
}

// writeHeader is for a writer that keeps its error, or has none.
//
//nolint:errcheck // see above
func (s headerSpellings) writeHeader(w io.Writer, h http.Header) {
	var exclude map[string]bool
	for name, spelling := range s.byName {
		if values := h[name]; len(values) > 0 {
			http.Header{spelling: values}.Write(w)
			exclude = s.isSpelt
		}
	}
	h.WriteSubset(w, exclude)
}

// respell is for the header of a response. The canonical names stay without values, or the server would add its own Date.
func (s headerSpellings) respell(h http.Header) {
	for name, spelling := range s.byName {
		if values := h[name]; len(values) > 0 {
			h[name] = nil
			h[spelling] = values
		}
	}
}
