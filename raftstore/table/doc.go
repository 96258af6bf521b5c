// Package table provides typed tables, caches and reconcile loops on top of a raftstore.Store.
//
// A [Table] covers the keys with one prefix. The values of a table have one type and are stored as JSON:
//
//	pods := table.New[Pod](store, "/pods/")
//	_, err := pods.Put(ctx, "default/web", Pod{Image: "web:1"})
//	row, err := pods.Get(ctx, "default/web")
//	_, err = pods.Update(ctx, "default/web", func(p *Pod) error { p.Node = "n1"; return nil })
//
// GetTx, PutTx and DeleteTx work inside Store.Update, so one transaction can span several tables. A longer prefix
// selects part of a table: "/pods/default/" has the rows of one namespace.
//
// Watch reports changes, without the key prefix, in the form that every part of clusterparts accepts as input.
//
// A [Cache] is an in-memory copy of a table. Reads from a cache are local and never fail, even while the store has no
// leader. A cache has indexes, can wait for a given revision, and never shows part of a transaction.
//
//	byNode := table.Index[Pod]{Name: "node", Keys: func(p Pod) []string { return []string{p.Node} }}
//	pods := table.New(store, "/pods/", byNode)
//	cache, err := table.OpenCache(ctx, pods) // returns with the whole table in it
//	for _, row := range cache.By("node", "n1") { … }
//
// [Page], [PageCache] and [PageBy] return a limited number of rows, beginning after a key.
//
// [Reconcile] calls a function for each changed key until it succeeds, and never concurrently for one key. To reconcile
// on one node only, run Reconcile under Store.Lead with Held set, so that Reconcile waits for the writes of earlier
// leaders. Fence the function's writes, so that a deposed leader cannot change anything, as in the example
// Reconcile (Leader).
//
// Other events, such as changes to other tables, can trigger calls too: see [ReconcileConfig.Also] and [Mapped].
//
// A value that cannot be decoded, perhaps from a newer program, affects only its own row. Get returns a [DecodeError].
// All, Watch and Cache skip the row or retain its last decodable value, and count it in Stats. A table refuses to write
// such a value ([ErrUndecodable]), and Update keeps the JSON members that its type does not know.
//
// Skipping a network policy would leave its pods open. So in a table of netpolicy.NetworkPolicy or ClusterPolicy, All,
// Watch and Cache deliver a stand-in that fails closed, as the UnmarshalJSON methods of these types describe. The
// stand-in is invalid, so it cannot be written back. A type of your own that contains a policy gets no stand-in, and
// neither does a cache with Codec.DecodePacked or DecodeBorrowed.
//
// # Expiry
//
// Writes take [raftstore.TTL], KeepTTL and NoTTL, and [Row.Expires] has the result. Without these options, Update and a
// Put with a condition on its row keep the expiry or the lease, and any other Put clears both. A TTL or OnLease(0)
// takes a row off its lease.
//
//	_, err := sessions.Put(ctx, id, session, raftstore.TTL(time.Hour))
//
// Watch, Cache and Reconcile see an expiry as a deletion. So while a cache is cut off from the quorum, it keeps rows
// whose time is over; check Expires where that matters.
//
// # Validation
//
// If T or *T has a method Validate() error, each write calls the method after Admit, and returns its error. Reads do
// not validate, so an invalid row that is already stored can be read, corrected or deleted. An Update that changes such
// a row must make it valid, unless the table has [Table.SkipValidation].
//
// A value of one of the parts comes back with its meaning, also from within a type of your own, or else the write
// fails. So a table refuses these values, at any depth:
//
//   - an invalid service, pod, node, policy or other object whose JSON is a manifest of Kubernetes;
//   - in a value of a part, text that is not UTF-8, a function, a handler, an error or a private key;
//   - a clusterparts.Service with Slices, and a clusterparts.Selector that JSON would not reach through a pointer.
//
// With Codec.Encode only the first rule applies. An object with a manifest comes back with Kubernetes' defaults filled
// in, and without its list Unread. What ties a result to its maker is not stored: a scheduler.Plan from a table cannot
// be committed, and a netpolicy.Decision does not name its rules. A Status of service/gateway/kube is stored without
// the name of its object, so put it under its Key.
package table
