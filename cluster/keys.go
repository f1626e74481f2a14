package cluster

import (
	"errors"

	"github.com/go-api-gateway-pro/gateway/cluster/transport"
)

// Keys are the secrets that members of the cluster share.
type Keys = transport.Keys

// ErrEncryptionFixed is returned by [Peer.UseKeys] if it would turn encryption on or off, which needs a restart of all
// members.
var ErrEncryptionFixed = errors.New("gossip encryption cannot be turned on or off while the cluster is running")

// UseKeys replaces the gossip keys of the running node.
//
// To change a key without any member being rejected, take three steps, and wait after each until all members have taken
// it:
//
//  1. Accept the new key: [old, new].
//  2. Send with the new key: [new, old].
//  3. Delete the old key: [new].
//
// In a cluster of one without sockets, UseKeys does nothing.
func (p *Peer) UseKeys(keys Keys) error {
	if p.instance.Load() == nil {
		return nil
	}

	isEncrypted := len(p.options.Config.SecretKey) > 0
	willBeEncrypted := len(keys) > 0
	if isEncrypted != willBeEncrypted {
		return ErrEncryptionFixed
	}
	if err := transport.ValidateKeys(keys); err != nil {
		return err
	}

	changed, err := p.keys.Replace(keys)
	if err != nil || !changed {
		return err
	}
	p.log.Info().Int("accepted", len(keys)).Msg("gossip keys replaced")
	return nil
}
