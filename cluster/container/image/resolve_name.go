package image

import (
	"context"
	"fmt"

	"github.com/opencontainers/go-digest"
)

// Resolve returns the digest that a name stands for now, as Image.Digest of a pull with the policy Always would have
// it. Resolve reads only the manifest, with the machine's credentials, and stores nothing. For a name with a digest it
// asks nobody.
//
// Errors: ErrNotFound, ErrDenied, ErrRateLimited, *clusterparts.FieldError, ctx's, and the network's.
func (s *Store) Resolve(ctx context.Context, name string) (string, error) {
	parsed, err := parseName(name)
	if err != nil || parsed.digest != "" {
		return parsed.digest.String(), err
	}

	var id digest.Digest
	err = s.call(ctx, "resolving "+parsed.String(), func(ctx context.Context) (err error) {
		id, err = (&pull{Store: s, name: parsed}).findDigest(ctx)
		return err
	})

	return id.String(), err
}

// findDigest looks where a pull would: among the imports of the store and of the cluster, the mirrors, the registry.
func (p *pull) findDigest(ctx context.Context) (id digest.Digest, err error) {
	present, release := p.catalog.find(p.name, nil)
	defer release()

	if present != nil && present.Imported {
		return present.Digest, nil
	}

	endpoints, err := p.findImported(ctx)
	if err != nil {
		return "", fmt.Errorf("asking the cluster whether the image was imported: %w", err)
	}
	if endpoints == nil {
		endpoints = p.listEndpoints()
	}

	for _, at := range endpoints {
		from := p.openRepository(at, p.cfg.machineLogin(at), machineAccount, nil)
		id, _, err = from.readNamedManifest(ctx, p.name)
		if err == nil {
			return id, nil
		}
	}

	return "", err // the registry's, which is the last
}
