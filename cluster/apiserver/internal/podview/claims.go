package podview

import (
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// admitClaims has the claims of a pod's ephemeral volumes pass admission, as the pod has.
func admitClaims(p *workload.Pod) {
	p.AdmitClaims = false
	for _, v := range p.Volumes {
		p.AdmitClaims = p.AdmitClaims || v.Ephemeral != nil
	}
}

// readClaimsTx gives a pod that has just been written the claims that the table has added for those volumes.
func (v *view) readClaimsTx(tx *raftstore.Tx, p *workload.Pod) error {
	if !p.AdmitClaims {
		return nil
	}

	row, err := v.pods.GetTx(tx, p.Key())
	p.Claims = row.Value.Claims
	return err
}
