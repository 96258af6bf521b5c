package manifest

import "strings"

// Kubernetes' rules for the length and characters of names. Each exported function returns the reason why a name is
// invalid, or "". Sources: RFC 1123 section 2.1, RFC 1035 section 2.3.1, RFC 6335 section 5.1, and
// pkg/api/validate/content and pkg/util/validation in Kubernetes' apimachinery.

func isLowerLetter(c byte) bool  { return 'a' <= c && c <= 'z' }
func isDigit(c byte) bool        { return '0' <= c && c <= '9' }
func isLowerOrDigit(c byte) bool { return isLowerLetter(c) || isDigit(c) }
func isAlphanumeric(c byte) bool { return isLowerOrDigit(c) || 'A' <= c && c <= 'Z' }

// consistsOf reports whether s is not empty, begins and ends with characters that ends accepts, and otherwise contains
// only such characters and those in others.
func consistsOf(s string, ends func(byte) bool, others string) bool {
	if s == "" || !ends(s[0]) || !ends(s[len(s)-1]) {
		return false
	}
	for i := range len(s) {
		if !ends(s[i]) && strings.IndexByte(others, s[i]) < 0 {
			return false
		}
	}
	return true
}

// DNSLabel checks a DNS label (RFC 1123), the rule for most object names that appear in DNS.
func DNSLabel(s string) string {
	switch {
	case len(s) > 63:
		return "must be no more than 63 characters"
	case !consistsOf(s, isLowerOrDigit, "-"):
		return "must consist of lower case letters, digits and '-', and start and end with a letter or digit"
	}
	return ""
}

// DNS1035Label checks a label that begins with a letter: names of services.
func DNS1035Label(s string) string {
	switch {
	case len(s) > 63:
		return "must be no more than 63 characters"
	case !consistsOf(s, isLowerOrDigit, "-") || !isLowerLetter(s[0]):
		return "must consist of lower case letters, digits and '-', start with a letter and end with a letter or digit"
	}
	return ""
}

// DNSSubdomain checks a domain name (RFC 1123), the rule for most object names. Kubernetes does not limit the length of
// its labels.
func DNSSubdomain(s string) string {
	if len(s) > 253 {
		return "must be no more than 253 characters"
	}
	for label := range strings.SplitSeq(s, ".") {
		if !consistsOf(label, isLowerOrDigit, "-") {
			return "must consist of lower case letters, digits, '-' and '.', and each part between dots start and end with a letter or digit"
		}
	}
	return ""
}

// LabelKey checks the key of a label: a name of at most 63 characters, which may have a domain name and a slash
// before it.
func LabelKey(s string) string {
	name := s
	if prefix, rest, has := strings.Cut(s, "/"); has {
		name = rest
		if why := DNSSubdomain(prefix); why != "" {
			return "prefix " + why
		}
	}

	switch {
	case len(name) > 63:
		return "name must be no more than 63 characters"
	case !consistsOf(name, isAlphanumeric, "-_."):
		return "name must consist of letters, digits, '-', '_' and '.', and start and end with a letter or digit"
	}

	return ""
}

// LabelValue checks the value of a label.
func LabelValue(s string) string {
	switch {
	case len(s) > 63:
		return "must be no more than 63 characters"
	case s != "" && !consistsOf(s, isAlphanumeric, "-_."):
		return "must be empty or consist of letters, digits, '-', '_' and '.', and start and end with a letter or digit"
	}
	return ""
}

// PortName checks the name of a container's port (RFC 6335).
func PortName(s string) string {
	switch {
	case len(s) > 15:
		return "must be no more than 15 characters"
	case !consistsOf(s, isLowerOrDigit, "-"):
		return "must consist of lower case letters, digits and '-', and start and end with a letter or digit"
	case strings.Contains(s, "--"):
		return "must not contain '--'"
	case strings.IndexFunc(s, func(r rune) bool { return r < 0x80 && isLowerLetter(byte(r)) }) < 0:
		return "must contain a letter"
	}

	return ""
}

// DataKey checks a key of a ConfigMap or a Secret, which may become the name of a file.
func DataKey(s string) string {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_."
	if s == "" || len(s) > 253 || s == "." || strings.HasPrefix(s, "..") || strings.Trim(s, allowed) != "" {
		return `must have 1 to 253 letters, digits, "-", "_" and ".", and must not be "." or begin with ".."`
	}
	return ""
}

// Label checks the key of a label, and then its value.
func Label(key, value string) string {
	if reason := LabelKey(key); reason != "" {
		return reason
	}
	return LabelValue(value)
}
