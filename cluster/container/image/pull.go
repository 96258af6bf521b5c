package image

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"oras.land/oras-go/v2/registry/remote/auth"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
)

// Policy says when a registry is asked. The values are the same as for Kubernetes' imagePullPolicy.
type Policy string

// The policies.
const (
	IfNotPresent Policy = "IfNotPresent" // only if the store lacks the name, or has it for other credentials
	Always       Policy = "Always"       // each time; layers that the store has are not fetched again
	Never        Policy = "Never"
)

// PullOptions are the optional arguments of [Store.Pull].
type PullOptions struct {
	Policy Policy // default: IfNotPresent

	// Lease keeps the image's files until [Store.Release], even if its name is removed or moves on. A lease can have
	// several images. A lease's name has 1 to 100 letters, digits, dots, dashes and underscores, and begins with a
	// letter or digit. Default: none.
	Lease string

	// Credentials are the caller's own. The credentials that cover the image are tried in turn, and then the machine's
	// credentials, or none. A credential is sent only to a registry or mirror that it covers, and to that registry's
	// token server. That also holds for a registry to which another one redirects.
	Credentials []Credential

	// Backoff is for a caller that repeats a failed pull. After a failure, all pulls with Backoff of that name and with
	// the same Credentials fail at once with a [*BackoffError]. That lasts for 10 s, doubling up to 5 min with each
	// further failure. The registry of the store's own cluster is exempt. Default: each call asks.
	Backoff bool

	// Started is called before the first request to a registry or mirror, on the goroutine of Pull. It is not called
	// for a pull that needs no request.
	Started func()
	// Progress is called twice a second while layers are fetched or unpacked, on the goroutine of Pull.
	Progress func(Progress)
}

// Progress says how far a pull is.
type Progress struct {
	Bytes, TotalBytes   int64 // of the packed layers, with those that the store had
	Layers, TotalLayers int   // unpacked
}

// String returns a text for a status, like "12.5 of 87.0 MB downloaded, 1 of 4 layers unpacked".
func (p Progress) String() string {
	return fmt.Sprintf("%.1f of %.1f MB downloaded, %d of %d layers unpacked",
		float64(p.Bytes)/1e6, float64(p.TotalBytes)/1e6, p.Layers, p.TotalLayers)
}

// Pull returns the image of a name like "redis", "registry.example/team/app:1.2" or "app@sha256:…", unpacked. Pull asks
// the mirrors and the registry if the policy says so, but never for a name that was imported. Calls share their
// downloads from one registry.
//
// Calls for one name ask in turn, so the later calls find the image present. With the policy Always, a call takes an
// answer that the registry has given since the call began. In both cases the call must have the credentials that the
// registry has accepted.
//
// A host that answers 429, or 503 with Retry-After, gets no request with the same login for the time that it names: at
// least 1 s, and at most 15 min. Without a time, the pause is as for PullOptions.Backoff. A pull waits for up to 5 s,
// and otherwise fails with ErrRateLimited.
//
// If the store belongs to a node's registry, a name that was imported into the cluster comes from the cluster, also
// with the policy Never. While no server says whether a name was imported, Pull returns the image that the store has.
//
// A connection that brings less than 10 KB in 30 seconds is replaced. Pull gives up after five attempts at a layer
// without progress, or three at a manifest, which takes seconds if the registry is down. Then, or if ctx ends, the
// downloaded bytes stay for the next call: for an hour, unless room is short.
//
// Errors: ErrNotFound, ErrDenied, ErrRateLimited, ErrPlatform, ErrInvalid, ErrTooLarge, ErrDiskFull, *BackoffError,
// *clusterparts.FieldError, ctx's, and the network's.
func (s *Store) Pull(ctx context.Context, name string, o PullOptions) (img Image, err error) {
	parsed, err := parseName(name)
	if !slices.Contains([]Policy{"", IfNotPresent, Always, Never}, o.Policy) {
		err = errors.Join(err, fieldError("image.PullOptions", "Policy", "must be IfNotPresent, Always or Never"))
	}
	if o.Lease != "" {
		err = errors.Join(err, checkLease("image.PullOptions", "Lease", o.Lease))
	}
	if err != nil {
		return Image{}, err
	}

	err = s.call(ctx, "pulling "+parsed.String(), func(ctx context.Context) (err error) {
		img, err = (&pull{Store: s, PullOptions: o, name: parsed, began: time.Now()}).run(ctx)
		return err
	})

	return img, err
}

// pull is one call of Pull.
type pull struct {
	*Store
	PullOptions
	name    imageName
	began   time.Time
	present *record // what the store has under the name, if anything
	turn    *turn   // set before the registry is asked
}

func (p *pull) run(ctx context.Context) (Image, error) {
	var release func()
	p.present, release = p.catalog.find(p.name, p.Credentials)
	defer release()

	if r := p.present; r != nil && r.Platform != p.cfg.Platform {
		if r.Imported {
			return Image{}, p.cfg.platformError([]string{r.Platform})
		}
		p.present = nil
	}

	if r := p.present; r != nil && (r.Imported || p.Policy != Always && r.admits(p.Credentials)) {
		img, err := p.usePresent(ctx, r)
		if !errors.Is(err, errBlobMissing) || r.Imported || p.Policy == Never {
			return img, err
		}
		p.present = nil
	}

	return p.fetch(ctx)
}

// fetch gets the image from the cluster if the name was imported there, and else from the name's own registry.
func (p *pull) fetch(ctx context.Context) (Image, error) {
	endpoints, err := p.findImported(ctx)
	switch r := p.present; {
	case err != nil && r != nil && r.admits(p.Credentials):
		// The name may be imported, and then its own registry would give a stranger's image.
		return p.usePresent(ctx, r)
	case err != nil:
		return Image{}, fmt.Errorf("asking the cluster whether the image was imported: %w", err)
	case endpoints != nil: // an import counts as being on each node, also for the policy Never
	case p.Policy == Never && r != nil:
		return Image{}, fmt.Errorf("%w: the store has it for other credentials, and the policy is Never", ErrDenied)
	case p.Policy == Never:
		return Image{}, fmt.Errorf("%w in the store, and the policy is Never", ErrNotFound)
	default:
		endpoints = p.listEndpoints()
	}

	return p.askAfterOthers(ctx, endpoints)
}

// askAfterOthers waits for the other pulls of the name, and asks only if they have not brought the image.
func (p *pull) askAfterOthers(ctx context.Context, endpoints []endpoint) (Image, error) {
	var leave func()
	p.turn, leave = p.turns.join(p.name)
	defer leave()

	passOn, err := p.turn.take(ctx, p.Progress)
	if err != nil {
		return Image{}, err
	}
	defer passOn()

	r, release := p.catalog.find(p.name, p.Credentials)
	defer release()

	if r != nil && r.Platform == p.cfg.Platform && p.catalog.isWhole(r.contents) {
		isCurrent := p.Policy != Always || p.turn.confirms(r.Digest, p.began, p.Credentials)
		if r.Imported || isCurrent && r.admits(p.Credentials) {
			return p.catalog.use(r, p.Lease)
		}
		p.present = r
	}

	return p.askUnlessBackingOff(ctx, endpoints)
}

func (p *pull) askUnlessBackingOff(ctx context.Context, endpoints []endpoint) (Image, error) {
	key := p.key()
	backsOff := p.Backoff && endpoints[0].transport == nil
	if err := p.failures.check(key); backsOff && err != nil {
		return Image{}, err
	}

	if p.Started != nil {
		p.Started()
	}

	p.pulls.Add(1)
	img, err := p.askInTurn(ctx, endpoints)
	if err == nil {
		p.failures.forget(key)
		return img, nil
	}

	p.failedPulls.Add(1)
	if backsOff && ctx.Err() == nil {
		err = p.failures.remember(key, err)
	}

	return Image{}, err
}

// reportProgress also tells the pulls that wait for this one.
func (p *pull) reportProgress(progress Progress) {
	p.turn.setProgress(progress)
	if p.Progress != nil {
		p.Progress(progress)
	}
}

func clusterEndpoint(peers *blobshare.Peers, repository string) []endpoint {
	return []endpoint{{host: peers.Registry, repository: repository, isPlain: true, transport: peers.Transport}}
}

// findImported returns nil unless the cluster's registry has the image under its own name.
func (p *pull) findImported(ctx context.Context) ([]endpoint, error) {
	peers := p.peers.Load()
	if peers == nil || peers.FindImported == nil || peers.Registry == p.name.registry {
		return nil, nil
	}

	repository, err := peers.FindImported(ctx, p.name.registry+"/"+p.name.repository, p.name.tagOrDigest())
	if err != nil || repository == "" {
		return nil, err
	}

	return clusterEndpoint(peers, repository), nil
}

func (p *pull) listEndpoints() []endpoint {
	if peers := p.peers.Load(); peers != nil && peers.Registry == p.name.registry {
		return clusterEndpoint(peers, p.name.repository)
	}
	return p.cfg.endpoints(p.name)
}

// usePresent unpacks layers again if it must: after a crash of the machine, or in another user namespace.
func (p *pull) usePresent(ctx context.Context, r *record) (Image, error) {
	if err := p.install(ctx, nil, resolved{contents: r.contents}, p.Progress); err != nil {
		return Image{}, err
	}
	return p.catalog.use(r, p.Lease)
}

// askInTurn asks the mirrors, and then the registry, which is the last endpoint. It returns the registry's error, which
// alone says what is wrong with the image.
func (p *pull) askInTurn(ctx context.Context, endpoints []endpoint) (img Image, err error) {
	registry := endpoints[len(endpoints)-1]
	var ofMirror, overPlainHTTP error
	for _, at := range endpoints {
		img, err = p.askWithEachCredential(ctx, at)
		if err == nil || ctx.Err() != nil || storedir.IsDiskFull(err) {
			return img, err
		}
		if at.mirrorOf == "" {
			break
		}

		if pause, isPaused := errors.AsType[*BackoffError](err); !isPaused || !pause.Repeated {
			p.cfg.Logger.Warn("a mirror has failed", "mirror", at.host, "image", p.name.String(), "error", err)
		}
		if ofMirror == nil || isFinal(err) {
			ofMirror = err
		}
		if at.isPlain && at.host == registry.host {
			overPlainHTTP = err
		}
	}

	switch {
	case overPlainHTTP != nil && errors.Is(err, http.ErrSchemeMismatch): // the registry is its own mirror
		return img, overPlainHTTP
	case ofMirror != nil && !isFinal(err): // as on a machine that reaches only its mirrors
		return img, fmt.Errorf("from a mirror: %s; from the registry: %w", ofMirror.Error(), err)
	}

	return img, err
}

func (p *pull) askWithEachCredential(ctx context.Context, at endpoint) (Image, error) {
	var first error
	for _, c := range credentialsFor(p.Credentials, at.host, at.repository) {
		img, err := p.ask(ctx, at, c.login, c.fingerprint())
		if !errors.Is(err, ErrDenied) && !errors.Is(err, ErrNotFound) {
			return img, err
		}
		if first == nil || errors.Is(err, ErrNotFound) { // which is the answer to somebody who has been let in
			first = fmt.Errorf("as %s: %w", printable(c.Username), err)
		}
	}

	img, err := p.ask(ctx, at, p.cfg.machineLogin(at), machineAccount)
	if first != nil && errors.Is(err, ErrDenied) {
		err = first
	}

	return img, err
}

// ask pulls from one repository, with the caller's credential of that fingerprint, or as machineAccount.
func (p *pull) ask(
	ctx context.Context, at endpoint, login auth.CredentialFunc, fingerprint string,
) (img Image, err error) {
	from := p.openRepository(at, login, fingerprint, p.Credentials)

	var answered time.Time
	finish := func(r *record) error {
		accepted := from.acceptedWith(fingerprint)
		if accepted != "" {
			r.Accepted = []string{accepted}
		}
		if err := p.catalog.setName(r); err != nil {
			return err
		}

		p.turn.lookups[accepted] = lookup{r.Digest, answered}
		img, err = p.catalog.use(r, p.Lease)
		return err
	}

	// Registries count a GET of a manifest against their limit of pulls, and a HEAD not.
	if old := p.present; old != nil && p.catalog.isWhole(old.contents) {
		isSame := from.headManifest(ctx, p.name.tagOrDigest()) == old.Digest
		answered = time.Now()

		// If only the blobs are behind another host's login, reading the configuration proves the right to them.
		if isSame && (!needsOtherLogin(old.Accepted...) || needsOtherLogin(from.acceptedWith(fingerprint))) {
			return img, finish(p.cfg.newRecord(p.name, old.Digest, old.contents))
		}
	}

	id, manifest, err := from.readNamedManifest(ctx, p.name)
	if err != nil {
		return img, err
	}

	answered = time.Now()
	image, err := p.cfg.resolve(ctx, from, id, manifest)
	if err != nil {
		return img, err
	}

	err = p.holding(ctx, append(image.paths(), from.partialPaths(image.contents)...), func() error {
		if err := p.install(ctx, from, image, p.reportProgress); err != nil {
			return err
		}
		return finish(p.cfg.newRecord(p.name, id, image.contents))
	})

	return img, err
}
