package session

import (
	"io"
	"io/fs"
	"strings"
	"unicode/utf8"
)

// maxAttributeBytes is what a snapshot can keep of one file.
const maxAttributeBytes = 4000

// checkPath allows any bytes that a listing can return.
func (a *arguments) checkPath(field, path string) {
	switch {
	case len(path) > maxPath:
		a.Addf(field, "has %d bytes; must have at most %d", len(path), maxPath)
	case !strings.HasPrefix(path, "/"):
		a.Addf(field, `is %.80q; must begin with "/"`, path)
	case strings.Contains(path, "\x00"):
		a.Add(field, "must not contain NUL")
	}
}

func checkFileCall(method, field, path string, opts FileOptions) error {
	args := argumentsOf(method)
	args.checkPath(field, path)
	args.checkFileOptions(opts)
	return args.Err()
}

func (a *arguments) checkFileOptions(opts FileOptions) {
	a.checkUser("User", opts.User)
	a.checkUser("Owner", opts.Owner)
	if opts.Depth < 0 {
		a.Addf("Depth", "is %d; must not be negative", opts.Depth)
	}
}

func (a *arguments) checkWrite(opts WriteOptions) {
	a.checkUser("User", opts.User)
	a.checkUser("Owner", opts.Owner)
	a.checkMaxBytes(opts.MaxBytes)
	if opts.Mode&^fs.ModePerm != 0 {
		a.Addf("Mode", "is %#o; must have only permission bits", uint32(opts.Mode))
	}
	if opts.Attributes != nil {
		a.checkAttributes(*opts.Attributes)
	}
}

func (a *arguments) checkAttributes(attributes map[string]string) {
	size := 0
	for name, value := range attributes {
		size += len(name) + len(value)

		switch {
		case size > maxAttributeBytes:
			a.Addf("Attributes", "must have at most %d bytes", maxAttributeBytes)
			return
		case !strings.HasPrefix(name, "user.") || name == "user." || len(name) > maxName || !isText(name):
			a.Addf("Attributes", `has the name %.80q; must be "user.NAME", in at most %d bytes`, name, maxName)
			return
		case !utf8.ValidString(value):
			a.Addf("Attributes", "has a value for %.80q that is not UTF-8", name)
			return
		}
	}
}

func (a *arguments) checkRead(path string, to io.Writer, opts ReadOptions) {
	a.checkPath("path", path)
	a.checkPresent("to", to)
	a.checkUser("User", opts.User)
	a.checkMaxBytes(opts.MaxBytes)
}
