package audit

// These are the values of [Event.Action].
const (
	AddKey           = "add_key"
	UpdateKey        = "update_key"
	RotateKey        = "rotate_key"
	DeleteKey        = "delete_key"
	Revoke           = "revoke"
	DeleteRevocation = "delete_revocation"
	AddBlock         = "add_block"
	DeleteBlock      = "delete_block"
	SetOverride      = "set_override"
	DeleteOverride   = "delete_override"
	OverrideBreaker  = "override_breaker"
	ReturnTokens     = "return_tokens"
	Purge            = "purge"
	RenewCertificate = "renew_certificate"
)

// Actions returns all actions. Tests compare them with the reference of the log, and with the list of stable names.
func Actions() []string {
	return []string{
		AddKey, UpdateKey, RotateKey, DeleteKey,
		Revoke, DeleteRevocation,
		AddBlock, DeleteBlock, SetOverride, DeleteOverride,
		OverrideBreaker, ReturnTokens, Purge, RenewCertificate,
	}
}
