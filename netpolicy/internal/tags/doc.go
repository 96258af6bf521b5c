// Package tags drops the bridged frames that hide a packet from br_netfilter behind priority tags (VLAN 0).
//
// br_netfilter looks behind one VLAN tag only, while a Linux receiver strips any number of priority tags. A receiver
// without VLAN interfaces discards a frame that has a tag with another ID, so ordinary stacked VLANs may pass. The
// rules hold on all bridges of the namespace, since not every kernel can match the name of a bridge.
package tags
