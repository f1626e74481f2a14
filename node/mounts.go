package node

import (
	"maps"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/config"
	"github.com/go-api-gateway-pro/gateway/node/config/file"
)

// warnAboutMountedFiles logs each watched file that is mounted on its own. Nothing else would tell an operator why a
// new configuration or a renewed certificate has no effect.
func (n *Node) warnAboutMountedFiles(contents file.Contents, cfg *config.Config) {
	watched := slices.Collect(maps.Values(strictyaml.ValuesIn(cfg, "watched")))
	if n.options.Text == nil {
		watched = append(watched, n.options.Path, file.APIKeysPath(n.options.Path, contents.Text))
	}

	slices.Sort(watched)
	for _, path := range slices.Compact(watched) {
		if file.IsMountPoint(path) {
			n.log.Warn().Str("file", path).
				Msg("file is mounted on its own, so replacing it from outside is never noticed; mount its directory")
		}
	}
}
