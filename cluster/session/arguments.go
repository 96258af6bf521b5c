package session

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts/internal/validation"
)

const (
	maxCommandBytes = 512 << 10
	minMaxOutput    = 4 << 10
	maxMaxOutput    = 256 << 20
	maxID           = 64
	maxName         = 255
	maxPath         = 4095
	maxSignal       = 64

	// idCharacters make an ID safe as the name of a file, and in a URL.
	idCharacters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"
)

// arguments collects what is wrong with the arguments of one call.
type arguments struct{ validation.FieldErrors }

func argumentsOf(method string) *arguments {
	return &arguments{validation.FieldErrors{Object: "Session." + method}}
}

func (a *arguments) checkID(id string) {
	if id == "" || len(id) > maxID || strings.Trim(id, idCharacters) != "" {
		a.Addf("id", `is %.80q; must have 1 to %d letters, digits, "-" and "_"`, id, maxID)
	}
}

func (a *arguments) checkCommand(c Command) {
	if size := c.size(); size > maxCommandBytes {
		a.Addf("Command", "has %d bytes; must have at most %d", size, maxCommandBytes)
		return
	}

	if len(c.Args) == 0 || c.Args[0] == "" {
		a.Add("Args", "must begin with a program")
	}
	if i := slices.IndexFunc(c.Args, func(word string) bool { return !isText(word) }); i >= 0 {
		a.Add(fmt.Sprintf("Args[%d]", i), "must be UTF-8 without NUL")
	}

	a.checkEnv(c.Env)
	a.checkUser("User", c.User)
	if c.WorkDir != "" {
		a.checkPath("WorkDir", c.WorkDir)
	}
	if !utf8.ValidString(c.WorkDir) {
		a.Add("WorkDir", "must be UTF-8")
	}

	if c.Size.Width != 0 || c.Size.Height != 0 {
		a.checkSize("Size", c.Size)
		if !c.TTY {
			a.Add("Size", "needs TTY")
		}
	}

	if c.MaxOutput != 0 && (c.MaxOutput < minMaxOutput || c.MaxOutput > maxMaxOutput) {
		a.Addf("MaxOutput", "is %d; must be from %d to %d", c.MaxOutput, minMaxOutput, maxMaxOutput)
	}
}

// size counts the separators too, so that it also bounds the number of texts.
func (c *Command) size() int {
	size := len(c.WorkDir) + len(c.User)
	for _, word := range c.Args {
		size += len(word) + 1
	}
	for name, value := range c.Env {
		size += len(name) + len(value) + 2
	}
	return size
}

// checkEnv names only the first fault, and never a value, which may be a secret.
func (a *arguments) checkEnv(env map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(env)) {
		if name == "" || strings.Contains(name, "=") || !isText(name) {
			a.Add("Env", `has a name that is empty, is not UTF-8, or contains "=" or NUL`)
			return
		}
		if !isText(env[name]) {
			a.Add(fmt.Sprintf("Env[%.80s]", name), "must be UTF-8 without NUL")
			return
		}
	}
}

func (a *arguments) checkUser(field, user string) {
	if user == "" {
		return
	}

	parts := strings.SplitN(user, ":", 3)
	if len(user) > maxName || len(parts) > 2 || slices.Contains(parts, "") || !isText(user) {
		a.Addf(field, `is %.80q; must be "user" or "user:group"`, user)
	}
}

func (a *arguments) checkAttach(opts AttachOptions) {
	if opts.Offset < 0 {
		a.Addf("Offset", "is %d; must not be negative", opts.Offset)
	}
	if opts.NoWait && opts.Stdin != nil {
		a.Add("NoWait", "excludes Stdin")
	}
	if opts.CloseStdin && opts.Stdin == nil {
		a.Add("CloseStdin", "needs Stdin")
	}
}

func (a *arguments) checkMaxBytes(limit int64) {
	if limit < 0 {
		a.Addf("MaxBytes", "is %d; must not be negative", limit)
	}
}

func (a *arguments) checkPresent(field string, stream any) {
	if stream == nil {
		a.Add(field, "is required")
	}
}

// isText reports whether s passes through JSON and a system call unchanged.
func isText(s string) bool { return utf8.ValidString(s) && !strings.Contains(s, "\x00") }
