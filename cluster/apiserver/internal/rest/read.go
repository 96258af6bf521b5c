package rest

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	listvalidation "k8s.io/apimachinery/pkg/apis/meta/internalversion/validation"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/raftstore"
)

// maxLag is how long a request waits for a revision that another server has told its client of.
const maxLag = 3 * time.Second

// awaitVersion waits until the replica is as new as the request wants, and returns its resourceVersion.
func (c *call) awaitVersion(ctx context.Context) (kube.Version, error) {
	n, err := c.q.Number("resourceVersion")
	if err != nil {
		return 0, err
	}
	if c.q.Query.Get("resourceVersion") == "" {
		return 0, c.Registry.Sync(ctx)
	}
	return kube.Version(n), c.awaitReplica(ctx, kube.Version(n).Revision())
}

func (c *call) awaitReplica(ctx context.Context, rev raftstore.Revision) error {
	ctx, cancel := context.WithTimeout(ctx, maxLag)
	defer cancel()

	if c.Registry.WaitRevision(ctx, rev) == nil {
		return nil
	}

	const text = "Too large resource version" // clients look for it
	err := apierrors.NewTimeoutError(fmt.Sprintf("%s: %v, current: %v",
		text, kube.ListVersion(rev), kube.ListVersion(c.Registry.Revision())), 1)
	err.ErrStatus.Details.Causes = []metav1.StatusCause{{Type: metav1.CauseTypeResourceVersionTooLarge, Message: text}}
	return err
}

func (c *call) getObject(ctx context.Context) error {
	if c.t.Compute != nil {
		found, _, err := c.findObjects(ctx)
		if err != nil {
			return err
		}
		if len(found) == 0 {
			return apierrors.NewNotFound(c.t.GroupResource(), c.name.Name)
		}
		return c.sendEntry(http.StatusOK, found[0])
	}

	if _, err := c.awaitVersion(ctx); err != nil {
		return err
	}

	e, err := c.Registry.Get(ctx, c.t, c.name)
	if err != nil {
		return err
	}

	return c.sendEntry(http.StatusOK, e)
}

func (c *call) listObjects(ctx context.Context) error {
	found, meta, err := c.findObjects(ctx)
	if err != nil {
		return err
	}
	return c.sendList(found, meta)
}

// cursor is where a page begins.
type cursor struct {
	Revision raftstore.Revision `json:"rev"` // 0: the latest
	From     string             `json:"from"`
	Began    int64              `json:"began,omitempty"` // the first page, in Unix seconds
}

// cursorLifetime is Kubernetes'. The history of a quiet store reaches back for weeks, and a client must not take that
// for the present.
const cursorLifetime = 5 * time.Minute

func (c cursor) String() string { return base64.RawURLEncoding.EncodeToString(kube.Encode(c)) }

func (c *call) findCursor(ctx context.Context, limit uint64) (at cursor, err error) {
	query := c.q.Query
	match := metav1.ResourceVersionMatch(query.Get("resourceVersionMatch"))
	isKnown := match == metav1.ResourceVersionMatchExact || match == metav1.ResourceVersionMatchNotOlderThan
	if match != "" && (!isKnown || query.Get("resourceVersion") == "") {
		return at, badRequest("resourceVersionMatch must be Exact or NotOlderThan, and needs a resourceVersion")
	}

	if token := query.Get("continue"); token != "" {
		if data, err := base64.RawURLEncoding.DecodeString(token); err != nil || json.Unmarshal(data, &at) != nil {
			return at, badRequest("continue is not a token of this server's")
		}

		if at.Revision == 0 {
			err = c.Registry.Sync(ctx)
		} else {
			err = c.awaitReplica(ctx, at.Revision)
		}
	} else {
		var version kube.Version
		version, err = c.awaitVersion(ctx)
		if match == metav1.ResourceVersionMatchExact || match == "" && limit > 0 {
			at.Revision = version.Revision()
		}
	}

	at.Revision = cmp.Or(at.Revision, c.Registry.Revision())
	at.Began = cmp.Or(at.Began, time.Now().Unix())
	return at, err
}

// findObjects returns the page that a list asks for.
func (c *call) findObjects(ctx context.Context) (found []*kube.Entry, meta metav1.ListMeta, _ error) {
	selector, err := c.parseSelector()
	if err != nil {
		return nil, meta, err
	}

	limit, err := c.q.Number("limit")
	if err != nil {
		return nil, meta, err
	}

	if c.t.Compute != nil {
		found, err := c.t.Compute(ctx, c.q)
		isUnwanted := func(e *kube.Entry) bool { return !selector.matchesMeta(e) || !selector.matchesFields(e) }
		return slices.DeleteFunc(found, isUnwanted), meta, err
	}

	at, err := c.findCursor(ctx, limit)
	isStale := err == nil && time.Since(time.Unix(at.Began, 0)) > cursorLifetime
	if err == nil && !isStale {
		found, meta, err = c.readPage(ctx, selector, at, limit)
	}

	if isStale && at.Revision == c.Registry.Revision() {
		c.leaveExpiredRevision(ctx)
	}

	if isStale || kube.IsCompacted(err) && at.From != "" {
		expired := apierrors.NewResourceExpired("the continue token is too old; begin again, or go on with the token in this answer and get a list of several revisions")
		expired.ErrStatus.Continue = cursor{From: at.From}.String()
		err = expired
	}

	return found, meta, err
}

// leaveExpiredRevision keeps an idle store from continuing a list at the very revision that it has called expired.
// Kubernetes writes to its store every five minutes, so its clients never see that. Here only such a list costs a
// write.
func (c *call) leaveExpiredRevision(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxLag)
	defer cancel()

	_ = c.Registry.Advance(ctx, cursorLifetime) // the token has expired all the same
}

// maxRemaining bounds the objects that are read only to be counted.
const maxRemaining = 1000

// readPage may return fewer objects than the limit, and still a cursor.
func (c *call) readPage(
	ctx context.Context, selector *selector, at cursor, limit uint64,
) (found []*kube.Entry, meta metav1.ListMeta, _ error) {
	isSingle := c.name.Name != "" && (c.name.Namespace != "" || !c.t.Namespaced)
	if isSingle {
		at.From = c.name.String()
	}

	remaining := int64(0)
	isConverted := c.t.FromView != nil
	for e, err := range c.Registry.Scan(ctx, c.t.View, at.Revision, c.name.Namespace, at.From) {
		switch {
		case err != nil:
			return nil, meta, err
		case !selector.matchesMeta(e), !isConverted && !selector.matchesFields(e):
		case limit == 0 || uint64(len(found)) < limit:
			found = append(found, e)
		default:
			remaining++
		}

		if isSingle || remaining > maxRemaining || remaining > 0 && !selector.isEmpty() {
			break
		}
	}

	meta.ResourceVersion = kube.ListVersion(at.Revision).String()
	if remaining > 0 {
		meta.Continue = cursor{at.Revision, kube.NameOf(found[len(found)-1].Meta).String() + "\x00", at.Began}.String()
		if remaining <= maxRemaining && selector.isEmpty() {
			meta.RemainingItemCount = &remaining
		}
	}

	found, err := c.t.Convert(ctx, found...)
	if isConverted { // the fields are those of the version that was asked for
		found = slices.DeleteFunc(found, func(e *kube.Entry) bool { return !selector.matchesFields(e) })
	}

	return found, meta, err
}

// selector is what a list or a watch asks for.
type selector struct {
	t      *kube.Type
	name   kube.Name // either part may be empty
	labels labels.Selector
	fields fields.Requirements
}

// checkListOptions refuses the parameters that do not go together. A cluster ignores those that it does not need.
func (c *call) checkListOptions() error {
	opts := internalversion.ListOptions{
		Watch:                c.q.Verb == "watch",
		ResourceVersion:      c.q.Query.Get("resourceVersion"),
		ResourceVersionMatch: metav1.ResourceVersionMatch(c.q.Query.Get("resourceVersionMatch")),
		Continue:             c.q.Query.Get("continue"),
	}
	if c.q.Query.Has("sendInitialEvents") {
		opts.SendInitialEvents = new(c.q.Flag("sendInitialEvents"))
	}

	if errs := listvalidation.ValidateListOptions(&opts, true); len(errs) > 0 {
		return apierrors.NewInvalid(schema.GroupKind{Group: metav1.GroupName, Kind: "ListOptions"}, "", errs)
	}
	if opts.Continue != "" && cmp.Or(opts.ResourceVersion, "0") != "0" {
		return badRequest("continue cannot go with a resourceVersion")
	}

	_, err := c.q.Number("timeoutSeconds")
	return err
}

func (c *call) parseSelector() (*selector, error) {
	if c.Registry.IsForTests {
		if err := c.checkListOptions(); err != nil {
			return nil, err
		}
	}

	byLabels, err := labels.Parse(c.q.Query.Get("labelSelector"))
	if err != nil {
		return nil, badRequest("%v", err)
	}

	byFields, err := fields.ParseSelector(c.q.Query.Get("fieldSelector"))
	if err != nil {
		return nil, badRequest("%v", err)
	}

	s := &selector{c.t, c.name, byLabels, byFields.Requirements()}
	var known map[string]string
	if c.t.Fields != nil && len(s.fields) > 0 {
		known = c.t.Fields(c.t.Empty())
	}

	for i := range s.fields {
		term := &s.fields[i]
		if term.Field == "spec.host" && c.t.Group == "" && c.t.Kind == "Pod" { // the field's first name
			term.Field = "spec.nodeName"
		}

		_, isKnown := known[term.Field]
		if !isKnown && term.Field != "metadata.name" && term.Field != "metadata.namespace" {
			return nil, badRequest("field label not supported: %s", term.Field)
		}
	}

	return s, nil
}

func (s *selector) isEmpty() bool { return s.labels.Empty() && len(s.fields) == 0 }

// matchesMeta needs no conversion of the entry.
func (s *selector) matchesMeta(e *kube.Entry) bool {
	m := e.Meta
	return cmp.Or(s.name.Namespace, m.Namespace) == m.Namespace && cmp.Or(s.name.Name, m.Name) == m.Name &&
		s.labels.Matches(labels.Set(m.Labels))
}

func (s *selector) matchesFields(e *kube.Entry) bool {
	others := e.Fields
	for _, term := range s.fields {
		value := e.Meta.Name
		if term.Field == "metadata.namespace" {
			value = e.Meta.Namespace
		} else if term.Field != "metadata.name" {
			if others == nil {
				others = fields.Set(s.t.Fields(e.Object()))
			}
			value = others.Get(term.Field)
		}

		if (value == term.Value) == (term.Operator == selection.NotEquals) {
			return false
		}
	}

	return true
}
