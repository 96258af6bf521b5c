package keeper

import "slices"

// A keeper may run on after an upgrade, and ignores what it does not know of a Plan. So a program starts nothing
// under a keeper that lacks the newest feature.
const (
	FeatureImageVolumes = "imageVolumes" // Source.Image
	FeatureFreeze       = "freeze"       // SetPaused and WhileFrozen

	FeatureUsers   = "users"   // Plan.FirstID
	FeatureKept    = "kept"    // KeptRun
	FeatureRecords = "records" // Log.Records

	FeatureCommands = "commands" // Client.StartCommand, and the calls for such a command
	FeatureUpgrade  = "upgrade"  // Client.Upgrade

	FeatureLayerImage = "layerImage" // Plan.HasLayerImage and Plan.RedirectDirs
)

// Features are those that a keeper of this program announces. Tests remove some before Main.
var Features = []string{
	FeatureImageVolumes,
	FeatureFreeze,
	FeatureUsers,
	FeatureKept,
	FeatureRecords,
	FeatureCommands,
	FeatureUpgrade,
	FeatureLayerImage,
}

// Has reports whether the keeper has a feature. It starts a keeper if none runs. A later keeper is one of this program,
// so the answer can only change to true.
func (c *Client) Has(feature string) (bool, error) {
	conn, _, err := c.dial()
	if err != nil {
		return false, err
	}
	conn.Close()

	c.mu.Lock()
	defer c.mu.Unlock()

	return slices.Contains(c.features, feature), nil
}
