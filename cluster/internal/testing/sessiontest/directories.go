package sessiontest

import (
	"context"
	"fmt"
	"io/fs"
	"iter"
	"math"
	"runtime"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/session"
)

var (
	oneLevel  = session.FileOptions{}
	allLevels = session.FileOptions{Depth: math.MaxInt}
)

func (c *checker) listNames(dir string, opts session.FileOptions) (string, error) {
	var names []string
	for info, err := range c.s.ReadDir(c.ctx, dir, opts) {
		if err != nil {
			return "", err
		}
		names = append(names, info.Name)
	}
	return strings.Join(names, " "), nil
}

func (c *checker) wantNames(dir string, opts session.FileOptions, want string) {
	c.t.Helper()
	names, err := c.listNames(dir, opts)
	c.wantError("listing "+dir, err, nil)
	c.wantText("the names in "+dir, names, want)
}

// checkListings needs the files of checkArchives.
func (c *checker) checkListings() {
	info, err := c.s.Stat(c.ctx, "/one/src/main.c", oneLevel)
	c.wantText("a file", fmt.Sprintln(info.Name, info.Size, info.Mode, err), "main.c 9 -rw-r--r-- <nil>\n")

	for _, follows := range []bool{false, true} {
		info, err := c.s.Stat(c.ctx, "/one/up", session.FileOptions{Follow: follows})
		if err != nil || info.Target != "../../../../work" || info.Mode.IsDir() != follows {
			c.t.Errorf("a link with Follow %v: %+v, %v", follows, info, err)
		}
	}

	c.wantNames("/one/", oneLevel, "src up")
	c.wantNames("/one", session.FileOptions{Depth: 9, Follow: true}, "src src/main.c up")
	c.wantNames("/one/up", oneLevel, "a deep empty")
	for _, err := range c.s.ReadDir(c.ctx, "/one", allLevels) {
		if err != nil {
			c.t.Errorf("a listing that is broken off: %v", err)
		}
		break
	}

	for _, path := range []string{"/none", "/work/a/below"} {
		_, err = c.s.Stat(c.ctx, path, oneLevel)
		c.wantError("Stat of "+path, err, fs.ErrNotExist)
		_, err = c.listNames(path, oneLevel)
		c.wantError("listing "+path, err, fs.ErrNotExist)
		c.wantError("moving "+path, c.s.Rename(c.ctx, path, "/x", oneLevel), fs.ErrNotExist)
		c.wantError("removing "+path, c.s.RemoveAll(c.ctx, path, oneLevel), nil)
	}

	_, err = c.listNames("/work/a", oneLevel)
	c.wantError("listing a file", err, fs.ErrInvalid)

	if runtime.GOOS == "linux" { // other systems refuse such a name
		c.writeText("/odd/\xff\n", "odd")
		c.wantNames("/odd", oneLevel, "\xff\n")
		c.wantFile("/odd/\xff\n", "odd")
	}
}

func (c *checker) checkArranging() {
	c.wantError("Mkdir", c.s.Mkdir(c.ctx, "/made/empty/", oneLevel), nil)
	c.wantError("Mkdir again", c.s.Mkdir(c.ctx, "/made/empty", oneLevel), fs.ErrExist)
	c.wantError("Mkdir at a file", c.s.Mkdir(c.ctx, "/work/a", oneLevel), fs.ErrInvalid)

	c.wantError("moving onto a full directory", c.s.Rename(c.ctx, "/two", "/made", oneLevel), fs.ErrExist)
	c.wantError("moving a file onto a directory", c.s.Rename(c.ctx, "/work/a", "/made/empty", oneLevel), fs.ErrInvalid)
	c.wantError("moving into itself", c.s.Rename(c.ctx, "/two", "/two/new/two", oneLevel), fs.ErrInvalid)
	c.wantError("moving a directory", c.s.Rename(c.ctx, "/two", "/made/empty", oneLevel), nil)
	c.wantError("moving a link", c.s.Rename(c.ctx, "/made/empty/up", "/made/new/link", oneLevel), nil)
	c.wantNames("/made", session.FileOptions{Depth: 2}, "empty empty/src new new/link")

	for _, path := range []string{"/", "/made/..", "/made/."} {
		c.wantError("removing "+path, c.s.RemoveAll(c.ctx, path, oneLevel), fs.ErrInvalid)
	}

	c.wantError("removing a link", c.s.RemoveAll(c.ctx, "/one/up/", oneLevel), nil)
	c.wantError("removing a tree", c.s.RemoveAll(c.ctx, "/made", oneLevel), nil)
	c.wantError("making it again", c.s.Mkdir(c.ctx, "/made", oneLevel), nil)
	c.wantFile("/work/a", "first")
}

// checkWatch needs the empty directory of checkArranging.
func (c *checker) checkWatch() {
	ctx, cancel := context.WithCancel(c.ctx)
	next, stop := iter.Pull2(c.s.Watch(ctx, "/made", allLevels))
	defer stop()
	defer cancel()

	// await passes over repeated events.
	await := func(op session.FileOp, name string) error {
		for {
			event, err, _ := next()
			if err != nil || event == (session.FileEvent{Op: op, Name: name}) {
				return err
			}
			if !strings.HasPrefix("a/b/f", event.Name) && event.Name != "a/mark" {
				c.t.Errorf("the watch reports %+v", event)
			}
		}
	}

	c.wantError("the start of a watch", await(session.WatchStarted, ""), nil)
	c.writeText("/made/a/b/f", "x")
	c.wantError("a new directory", await(session.FileCreated, "a/b"), nil)
	c.wantError("a file in it", await(session.FileWritten, "a/b/f"), nil)

	// Events that repeat those of the new directory come before this one.
	c.wantError("Mkdir", c.s.Mkdir(c.ctx, "/made/a/mark", oneLevel), nil)
	c.wantError("another directory", await(session.FileCreated, "a/mark"), nil)

	c.writeText("/made/a/b/f", "again")
	if event, err, _ := next(); event != (session.FileEvent{Op: session.FileWritten, Name: "a/b/f"}) {
		c.t.Errorf("a replaced file is reported as %+v, %v", event, err)
	}

	c.wantError("RemoveAll", c.s.RemoveAll(c.ctx, "/made/a", oneLevel), nil)
	c.wantError("a removal", await(session.FileRemoved, "a"), nil)

	c.wantError("RemoveAll", c.s.RemoveAll(c.ctx, "/made", oneLevel), nil)
	c.wantError("the end of the directory", await("", ""), fs.ErrNotExist)

	for path, want := range map[string]error{"/made": fs.ErrNotExist, "/work/a": fs.ErrInvalid} {
		for _, err := range c.s.Watch(c.ctx, path, oneLevel) {
			c.wantError("watching "+path, err, want)
		}
	}
}
