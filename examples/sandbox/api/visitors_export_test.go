package api

import "context"

type (
	Visits  = visits
	Network = network
)

// CreateForVisitors makes a sandbox with the options that /v1 lacks, and returns its ID.
func (s *Service) CreateForVisitors(ctx context.Context, token, name string, v Visits, n Network) (string, error) {
	caller, err := s.authenticate(ctx, token)
	if err != nil {
		return "", err
	}

	box, err := caller.create(ctx, name, spec{Pool: "shell", TTL: 3600, Visits: v, Allow: n.Allow, Deny: n.Deny})
	return box.ID, err
}
