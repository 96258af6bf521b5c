package state

// RouteTables say how requests from outside reach the cluster's services.
type RouteTables struct{}

func (t *RouteTables) openRouteKinds(tableFactory) []Kind { return nil }
