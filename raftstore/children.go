package raftstore

import (
	"context"
	"errors"
	"iter"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// Children lists a prefix like a directory, in order and at one revision. It yields what follows the prefix in each
// key, up to and including the next '/', once. For the keys a/b, a/c/1 and a/c/2, the children of "a/" are "b" and
// "c/". A key that equals the prefix is no child. The cost depends on the number of children, not on the keys below
// them. Errors: the same as for [Store.Range].
func (s *Store) Children(ctx context.Context, prefix string, opts ...ReadOption) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		v, at, err := s.viewOfKeys(ctx, opts, keySelection{keys: &Range{Prefix: prefix}})
		if err != nil {
			yield("", err)
			return
		}
		childCursor{prefix: prefix}.walk(v, at, func(child string) bool { return yield(child, nil) })
	}
}

// childCursor is a position in the children of a prefix.
type childCursor struct {
	prefix string
	last   string // the child before the position; "" at the start
}

func (w *wire) childCursor(c *childCursor) {
	w.text(&c.prefix)
	w.text(&c.last)
}

// childOf takes a key that has the prefix.
func (c childCursor) childOf(key string) string {
	rest := key[len(c.prefix):]
	if i := strings.IndexByte(rest, '/'); i >= 0 {
		return rest[:i+1]
	}
	return rest
}

// remainingKeys returns the keys of the children that follow.
func (c childCursor) remainingKeys() Range {
	passed := mvcc.KeySpan(c.prefix + c.last)
	if strings.HasSuffix(c.last, "/") {
		passed = mvcc.PrefixSpan(passed.Lo)
	}
	return Range{From: passed.Hi, To: mvcc.PrefixSpan(c.prefix).Hi}
}

// walk visits the children that follow, and seeks past the descendants of each.
func (c childCursor) walk(v *mvcc.View, at Revision, visit func(child string) bool) {
	for mustSeek := true; mustSeek; {
		mustSeek = false
		v.Walk(c.remainingKeys().toKeySpan(), at, false, func(key mvcc.Version) bool {
			c.last = c.childOf(key.Key())
			if !visit(c.last) {
				return false
			}
			mustSeek = strings.HasSuffix(c.last, "/")
			return !mustSeek
		})
	}
}

func (c *clientCall) serveChildren(ctx context.Context) error {
	var cursor childCursor
	opts := c.takeReadOptions()
	c.args.childCursor(&cursor)
	keys := Range{Prefix: cursor.prefix, KeysOnly: true}
	if err := c.authorizeRead(keys); err != nil {
		return err
	}

	v, at, err := c.openView(ctx, opts, keySelection{keys: &keys})
	if err != nil {
		return err
	}

	head := len(c.reply.out)
	cursor.walk(v, at, func(child string) bool {
		c.reply.text(&child)
		if len(c.reply.out) >= rangeMessageBytes {
			err = c.Send(c.reply.out[1:])
			c.reply.out = c.reply.out[:head]
		}
		return err == nil
	})
	return err
}

// Children is [Store.Children]. If the server is lost, Children continues with another server, at the same revision.
func (r *Remote) Children(ctx context.Context, prefix string, opts ...ReadOption) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		read, err := collectReadOptions(opts)
		list := remoteChildren{remote: r, cursor: childCursor{prefix: prefix}, read: read, yield: yield}
		if err == nil {
			err = list.fetch(ctx)
		}

		if err != nil && !errors.Is(err, errEnough) {
			yield("", err)
		}
	}
}

// remoteChildren is one run of [Remote.Children].
type remoteChildren struct {
	remote *Remote
	cursor childCursor
	read   readOptions
	yield  func(string, error) bool
}

func (l *remoteChildren) fetch(ctx context.Context) error {
	_, e := l.remote.newRead(callChildren, l.read)
	return l.remote.repeatCall(ctx, e, func(s *rpc.Session) error {
		request, _ := l.remote.newRead(callChildren, l.read)
		request.childCursor(&l.cursor)
		call, err := startCall(ctx, s, request, e)
		if err != nil {
			return err
		}
		defer call.Close()

		last, err := receiveStream(ctx, call, l.yieldMessage)
		if err != nil {
			return err
		}
		return l.yieldMessage(last)
	})
}

func (l *remoteChildren) yieldMessage(message *wire) error {
	l.read.mode = atRevision
	wireNumber(message, &l.read.rev)
	l.remote.noteRevision(l.read.rev)

	for len(message.in.B) > 0 {
		message.text(&l.cursor.last)
		if message.in.Err != nil {
			break
		}
		if !l.yield(l.cursor.last, nil) {
			return errEnough
		}
	}
	return message.finishReply(nil)
}
