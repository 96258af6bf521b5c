package routespec

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// The scalar types check themselves while they are decoded. Except for a group, the zero value therefore means absent.
type (
	NonEmpty        string
	GroupName       string
	KindName        string
	ObjectName      string
	NamespaceName   string
	SectionName     string
	Hostname        string // may begin with "*."
	PreciseHostname string
	HeaderName      string
	Port            uint16
	Duration        time.Duration
)

func (s *NonEmpty) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, func(s string) string { return checkLength(s, 1, 4096) })
}

func (s *GroupName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, func(s string) string {
		if s == "" {
			return ""
		}
		return manifest.DNSSubdomain(s)
	})
}

func (s *KindName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, func(s string) string {
		return checkPattern(s, kindPattern, "a kind of at most 63 letters, digits and '-', such as Service")
	})
}

func (s *ObjectName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, func(s string) string { return checkLength(s, 1, 253) })
}

func (s *NamespaceName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, manifest.DNSLabel)
}

func (s *SectionName) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, manifest.DNSSubdomain)
}

func (s *Hostname) UnmarshalJSON(data []byte) error { return decodeString(data, s, CheckHostname) }

func (s *PreciseHostname) UnmarshalJSON(data []byte) error {
	return decodeString(data, s, manifest.DNSSubdomain)
}

func (s *HeaderName) UnmarshalJSON(data []byte) error { return decodeString(data, s, checkToken) }

func (p *Port) UnmarshalJSON(data []byte) error {
	n, err := strconv.ParseUint(string(data), 10, 16)
	if (err != nil || n == 0) && string(data) != "null" {
		return errors.New("must be a port between 1 and 65535")
	}
	*p = Port(n)
	return nil
}

func (d *Duration) UnmarshalJSON(data []byte) error {
	var text string
	err := decodeString(data, &text, func(s string) string {
		return checkPattern(s, durationPattern, "a duration in h, m, s and ms without fractions, such as 1m30s")
	})
	parsed, _ := time.ParseDuration(text) // the pattern leaves no room for an overflow
	*d = Duration(parsed)
	return err
}

func decodeString[S ~string](data []byte, into *S, rule func(string) string) error {
	var s string
	switch {
	case string(data) == "null":
		return nil
	case len(data) < 2 || data[0] != '"':
		return errors.New("must be a string")
	case bytes.IndexByte(data, '\\') < 0 && utf8.Valid(data):
		s = string(data[1 : len(data)-1])
	default:
		if err := json.Unmarshal(data, &s); err != nil {
			return err
		}
	}

	if reason := rule(s); reason != "" {
		return errors.New(reason)
	}

	*into = S(s)
	return nil
}

var (
	kindPattern         = regexp.MustCompile(`^[a-zA-Z]([-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?$`)
	durationPattern     = regexp.MustCompile(`^(\d{1,5}(h|ms|m|s)){1,4}$`)
	pathPattern         = regexp.MustCompile(`^([\w/.~!$&'()*+,;=:@-]|%[[:xdigit:]]{2})*$`)
	prefixedNamePattern = regexp.MustCompile(`^[\w/.~%!$&'()*+,;=:-]+$`)
)

func checkPattern(s string, pattern *regexp.Regexp, what string) string {
	if !pattern.MatchString(s) {
		return "must be " + what
	}
	return ""
}

func checkLength(s string, least, most int) string {
	if n := utf8.RuneCountInString(s); n < least {
		return "must not be empty"
	} else if n > most {
		return fmt.Sprintf("must be no more than %d characters", most)
	}
	return ""
}

// CheckHostname checks a host name, which may begin with "*.".
func CheckHostname(s string) string {
	if len(s) > 253 {
		return "must be no more than 253 characters"
	}
	return manifest.DNSSubdomain(strings.TrimPrefix(s, "*."))
}

// checkToken checks the name of a header, query parameter or cookie (RFC 9110, section 5.6.2).
func checkToken(s string) string {
	isForbidden := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`"(),/:;<=>?@[\]{}`, r) }
	if strings.ContainsFunc(s, isForbidden) {
		return "must consist of letters, digits and !#$%&'*+-.^_`|~"
	}
	return checkLength(s, 1, 256)
}

func checkHeaderValue(s string) string {
	if strings.ContainsFunc(s, func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f }) {
		return "must not contain control characters"
	}
	return ""
}

// CheckPrefixedName checks the name of a controller or an extension.
func CheckPrefixedName(s string) string {
	domain, path, _ := strings.Cut(s, "/")
	if len(s) > 253 || manifest.DNSSubdomain(domain) != "" || !prefixedNamePattern.MatchString(path) {
		return "must be a domain and a path of at most 253 characters, such as example.com/gateway"
	}
	return ""
}

// CheckPath checks that path is absolute, has only one reading, and can be served by the dataplane.
func CheckPath(path string, dataplane Dataplane) string {
	if !strings.HasPrefix(path, "/") {
		return `must begin with "/"`
	}

	for _, part := range []string{"//", "/./", "/../", "%2f", "%2F"} {
		if strings.Contains(path, part) {
			return fmt.Sprintf("must not contain %q", part)
		}
	}

	if strings.HasSuffix(path, "/.") || strings.HasSuffix(path, "/..") {
		return `must not end with "/." or "/.."`
	}

	return CheckServablePath(path, dataplane)
}

// CheckServablePath checks only that the dataplane can serve path.
func CheckServablePath(path string, dataplane Dataplane) string {
	// Nearly all paths have none of these characters, and asking the dataplane is slow.
	if !strings.ContainsAny(path, "%;?#\\\x00") {
		return ""
	}

	return dataplane.CheckPath(PathCondition{Path: path})
}

// checkRoutePath checks a path of an HTTPRoute, which has stricter rules than a path of an Ingress.
func (f Field) checkRoutePath(path string) string {
	if reason := checkLength(path, 1, 1024); reason != "" {
		return reason
	}
	if reason := CheckPath(path, f.dataplane); reason != "" {
		return reason
	}

	return checkPattern(path, pathPattern, "made of the characters of a URL's path, with any others percent-encoded")
}

func (f Field) checkRegexp(expression string) string {
	if err := f.expressions.Spend(expression); err != nil {
		return err.Error()
	}
	return f.dataplane.CheckPath(PathCondition{Regexp: expression})
}

// OrZero returns the duration, or 0 if d is nil.
func (d *Duration) OrZero() time.Duration {
	if d == nil {
		return 0
	}
	return time.Duration(*d)
}
