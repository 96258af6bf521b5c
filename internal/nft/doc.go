// Package nft keeps an nftables table equal to a plan.
//
// A [Plan] is a value: one table with its chains, rules, sets and elements. The [Diff] of two plans is a [Delta]. A
// [Conn] applies a delta atomically, and reads a table back as a Plan, so a table left by an earlier process is adopted
// by applying a Diff. An [Owner] adds the duties that every user of a table has: a lock against other processes,
// verification, repair, and shutdown.
//
// Rules consist of the expressions of github.com/google/nftables, made by constructors such as [LoadMeta] and by the
// methods of [IPFamily]. Plans can be built, compared and printed on any system; only Conn and Owner need Linux.
//
// Guidelines for the design of a table, all based on measurements:
//   - Keep the number of chains and sets constant, and put whatever grows into elements. The kernel searches chains and
//     sets linearly.
//   - Avoid large verdict maps: the kernel walks the whole map when one element changes. Map to a number first, and
//     from that to a chain with a small verdict map.
//   - Put a map's value or a random number into a key only with [Move] or [MapGetIntoKey]. Otherwise the nft tool
//     aborts when it lists the rule, or cannot load its listing. A table that the tool loads from such a listing
//     behaves differently until the Owner repairs it. Rules that must work as loaded, like the rules of zones, carry
//     such values in the packet's priority instead. Test each table with nstest's Ruleset.
//   - A chain and its rules must exist before a verdict map refers to it. [Conn.Apply] ensures that.
//   - If a missed lookup matters, delete a chain or set in a later transaction than its last reference: a packet may
//     have just read that reference.
//   - Use interval sets of several fields (pipapo) only for data that change rarely: each transaction that touches such
//     a set copies the whole set.
package nft
