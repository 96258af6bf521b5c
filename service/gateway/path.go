package gateway

import (
	"net/url"
	"slices"
	"strings"
)

// A path has three forms here. The raw form is what the client sent, and is sent on. The normal form (RFC 3986 section
// 6.2.2) is matched; all servers agree that it means the same. Lenient forms are what some servers make of it and
// others do not.

// rawPath returns the path of u as it was written.
func rawPath(u *url.URL) string {
	if u.RawPath != "" {
		// EscapedPath would encode characters such as | again.
		path, err := url.PathUnescape(u.RawPath)
		if err == nil && path == u.Path && !strings.ContainsAny(u.RawPath, " \r\n") {
			return u.RawPath
		}
	}

	if u.Path == "" {
		return "/"
	}

	return u.EscapedPath()
}

// setRawPath is the inverse of rawPath.
func setRawPath(u *url.URL, raw string) {
	u.Path, u.RawPath = raw, ""
	if path, err := url.PathUnescape(raw); err == nil {
		u.Path, u.RawPath = path, raw
	}
}

// oddInPath marks the bytes that have a meaning of their own, or are not allowed as they are. "/" is not among them;
// ";" is, since it starts parameters for some servers.
var oddInPath = markBytesExcept("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~!$&'()*+,=:@/")

// isPlainPath reports whether all forms of the path are the same, and none has a dot segment. Most paths are plain.
func isPlainPath(path string) bool {
	isOdd, lastTwo := byte(0), uint16(0)
	for i := range len(path) {
		isOdd |= oddInPath[path[i]]
		lastTwo = lastTwo<<8 | uint16(path[i])
		if lastTwo|1 == '/'<<8|'/' { // "//" or "/."
			return false
		}
	}
	return isOdd == 0
}

// decodePathByte returns the byte that raw begins with, and the length of its notation.
func decodePathByte(raw string) (b byte, length int) {
	if raw[0] == '%' && len(raw) >= 3 {
		if high, low := hexValue(raw[1]), hexValue(raw[2]); high >= 0 && low >= 0 {
			return byte(high<<4 | low), 3
		}
	}
	return raw[0], 1
}

func hexValue(b byte) int {
	if 'A' <= b && b <= 'F' {
		b += 'a' - 'A'
	}
	return strings.IndexByte("0123456789abcdef", b)
}

// normalizePath decodes what need not be encoded, and encodes the rest in upper case. Delimiters stay as they are
// written.
func normalizePath(raw string) string {
	var normal strings.Builder
	normal.Grow(len(raw))
	for raw != "" {
		b, length := decodePathByte(raw)
		if isDelimiter := b == '/' || b == ';'; isDelimiter && length == 1 || !isDelimiter && oddInPath[b] == 0 {
			normal.WriteByte(b)
		} else {
			const digits = "0123456789ABCDEF"
			normal.Write([]byte{'%', digits[b>>4], digits[b&15]})
		}
		raw = raw[length:]
	}

	return normal.String()
}

// leniencies are what some servers do to a normal path, in any order. Each shortens a path or leaves it as it is.
var leniencies = [...]func(string) string{decodeSlashes, dropParameters, mergeSlashes}

var slashLookalikes = strings.NewReplacer("%2F", "/", "%5C", "/")

func decodeSlashes(path string) string {
	if !strings.Contains(path, "%") {
		return path
	}
	return slashLookalikes.Replace(path)
}

// dropParameters ends each segment at its first ";".
func dropParameters(path string) string {
	var short strings.Builder
	for {
		i := strings.IndexByte(path, ';')
		if i < 0 {
			return short.String() + path
		}
		short.WriteString(path[:i])
		path = trimSegments(path[i:], 1)
	}
}

func mergeSlashes(path string) string {
	for strings.Contains(path, "//") {
		path = strings.ReplaceAll(path, "//", "/")
	}
	return path
}

// lenientForms returns the other readings of the end of a normal path. There are at most about twenty, and mostly none.
func lenientForms(normal string) (forms []string) {
	for path, next := normal, 0; ; path, next = forms[next], next+1 {
		for _, read := range leniencies {
			if form := read(path); form != path && !slices.Contains(forms, form) {
				forms = append(forms, form)
			}
		}
		if next == len(forms) {
			return forms
		}
	}
}

// isUnsafePath reports whether some server would resolve a normal path to another place: by a dot segment, or by ending
// it at NUL.
func isUnsafePath(normal string) bool {
	lenient := dropParameters(decodeSlashes(normal)) + "/" // it has the dot segments of all forms
	return strings.Contains(lenient, "/./") || strings.Contains(lenient, "/../") || strings.Contains(normal, "%00")
}

// trimSegments returns a path without its first count segments.
func trimSegments(path string, count int) string {
	for ; count > 0 && path != ""; count-- {
		next := strings.IndexByte(path[1:], '/')
		if next < 0 {
			return ""
		}
		path = path[1+next:]
	}
	return path
}

// checkPath checks a path in the configuration, and returns its normal form.
func (c *compiler) checkPath(field, path string) string {
	if path == "" || path[0] != '/' {
		c.Add(field, `must begin with "/"`)
		return "/"
	}

	if isPlainPath(path) {
		return path
	}

	normal := normalizePath(path)
	if strings.ContainsAny(path, "?#") {
		c.Add(field, `must not contain "?" or "#"`)
	} else if isUnsafePath(normal) {
		c.Add(field, `must not contain the segments "." and "..", or NUL`)
	}

	return normal
}

// escapeSpaces makes a query safe for a request line. HTTP/2 lets spaces through, which would end the target there.
func escapeSpaces(query string) string { return strings.ReplaceAll(query, " ", "%20") }
