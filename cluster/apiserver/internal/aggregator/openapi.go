package aggregator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/inprocess"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/openapi"
)

// DescribeExtensions returns what is known of the OpenAPI of each aggregated version.
func (a *Aggregator) DescribeExtensions(ctx context.Context) (all []openapi.Extension, _ error) {
	t, err := a.table(ctx)
	if err != nil {
		return nil, err
	}

	for _, r := range t.served {
		if !r.yieldsToBuiltIn() {
			all = append(all, *r.described.Load())
		}
	}

	return all, nil
}

// fetchOpenAPI keeps what it has of a document that it cannot get now.
func (b *backend) fetchOpenAPI(ctx context.Context) error {
	described := *b.described.Load()
	v3Err := b.fetchV3Index(ctx, &described)
	v2Err := b.fetchV2(ctx, &described)

	b.described.Store(&described)
	return errors.Join(v3Err, v2Err)
}

func (b *backend) fetchV3Index(ctx context.Context, into *openapi.Extension) error {
	answer, err := b.sendAfresh(ctx, inprocess.Call{Path: []string{"openapi", "v3"}})
	if apierrors.IsNotFound(err) {
		into.HasV3 = false
		return nil
	}

	var index struct{ Paths map[string]json.RawMessage }
	if err == nil {
		err = json.Unmarshal(answer.Body, &index)
	}
	if err != nil {
		return fmt.Errorf("reading /openapi/v3: %w", err)
	}

	into.HasV3 = index.Paths["apis/"+b.version.String()] != nil
	return nil
}

func (b *backend) fetchV2(ctx context.Context, into *openapi.Extension) error {
	call := inprocess.Call{Path: []string{"openapi", "v2"}}
	if into.V2ETag != "" {
		call.Header = http.Header{"If-None-Match": {into.V2ETag}}
	}

	answer, err := b.sendAfresh(ctx, call)
	switch {
	case apierrors.IsNotFound(err):
		into.V2, into.V2ETag = nil, ""
		return nil
	case err != nil:
		return fmt.Errorf("reading /openapi/v2: %w", err)
	case answer.Code == http.StatusNotModified:
		return nil
	}

	into.V2ETag = answer.Header.Get("Etag")
	into.V2, err = openapi.ReadFragment(b.version, answer.Body)
	if err != nil {
		return fmt.Errorf("reading /openapi/v2: %w", err)
	}

	return nil
}
