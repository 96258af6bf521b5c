// Package httpcoding tells which content coding an HTTP client accepts.
package httpcoding

import (
	"net/http"
	"strconv"
	"strings"
)

// AcceptsGzip reports whether the header of a request asks for gzip, by its name or by "*". The name takes precedence.
func AcceptsGzip(h http.Header) bool {
	acceptsAny := false
	for _, line := range h["Accept-Encoding"] {
		for offer := range strings.SplitSeq(strings.ToLower(line), ",") {
			coding, parameter, _ := strings.Cut(offer, ";")
			switch strings.TrimSpace(coding) {
			case "gzip":
				return !isRefusal(parameter)
			case "*":
				acceptsAny = !isRefusal(parameter)
			}
		}
	}

	return acceptsAny
}

// isRefusal reports whether a parameter gives its coding no weight, as "q=0" does.
func isRefusal(parameter string) bool {
	name, value, _ := strings.Cut(parameter, "=")
	if strings.TrimSpace(name) != "q" {
		return false
	}

	weight, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
	return err == nil && weight <= 0
}
