{{/* Racks, and the layouts over two or three sites. A site is a value of racks.nodeLabel. */}}

{{/* Not empty if each broker takes its rack from its node. */}}
{{- define "bellwether.hasRacks" -}}
{{ if or .Values.racks.enabled .Values.racks.sites }}true{{ end }}
{{- end }}

{{/* Takes the root and a component. Gives the component's sites as a JSON list. */}}
{{- define "bellwether.sites" -}}
{{- $racks := (first .).Values.racks -}}
{{- $sites := $racks.sites | default list -}}
{{- if and (eq (last .) "zookeeper") $racks.zookeeperOnlySite -}}
{{- $sites = append $sites $racks.zookeeperOnlySite -}}
{{- end -}}
{{ toJson $sites }}
{{- end }}

{{/*
Takes the root and a component. Limits each site to its share of the pods, rounded up.

The usual `maxSkew: 1` compares a site with the emptiest one. While a site is down, that would keep
a surviving site's second pod from restarting. Ignoring the failed site instead would let new pods
bind their volumes in the wrong site for good. With `minDomains` above the number of sites, the
scheduler always compares with zero, so `maxSkew` is a limit that no other site affects.
*/}}
{{- define "bellwether.siteLimit" -}}
{{- $values := (first .).Values -}}
{{- $sites := include "bellwether.sites" . | fromJsonArray | len -}}
{{- $pods := ternary $values.zookeeper.replicas $values.replicas (eq (last .) "zookeeper") -}}
topologyKey: {{ $values.racks.nodeLabel }}
maxSkew: {{ divf $pods $sites | ceil | int }}
minDomains: {{ add1 $sites }}
whenUnsatisfiable: DoNotSchedule
labelSelector: { matchLabels: {{ include "bellwether.selector" . | fromYaml | toJson }} }
{{- end }}

{{/* Refuses a layout that would not survive the loss of one site. */}}
{{- define "bellwether.checkSites" -}}
{{- $sites := len (.Values.racks.sites | default list) }}
{{- $third := .Values.racks.zookeeperOnlySite }}
{{- $all := include "bellwether.sites" (list . "zookeeper") | fromJsonArray }}
{{- $brokers := int .Values.replicas }}
{{- $external := .Values.zookeeper.external }}
{{- if .Values.standalone }}
{{- fail "a standalone broker runs in one site: remove racks.sites and racks.zookeeperOnlySite" }}
{{- end }}
{{- if ne (len $all) (len (uniq $all)) }}
{{- fail (printf "racks.sites and racks.zookeeperOnlySite repeat a site (%s): name each site once" (join ", " $all)) }}
{{- end }}
{{- if and $third (ne $sites 2) }}
{{- fail (printf "racks.zookeeperOnlySite needs two racks.sites, not %d: name two, or remove it" $sites) }}
{{- end }}
{{- if not (has $sites (list 2 3)) }}
{{- fail (printf "racks.sites must name two or three sites, not %d: for one site remove it, and for more than three use racks.enabled instead" $sites) }}
{{- end }}
{{- if and $third $external }}
{{- fail "with zookeeper.external the chart places no ZooKeeper server: remove racks.zookeeperOnlySite" }}
{{- end }}
{{- if and (eq $sites 2) (not $third) (not $external) }}
{{- fail "ZooKeeper needs a third site to keep its quorum when one of two is lost: set racks.zookeeperOnlySite or zookeeper.external" }}
{{- end }}
{{- if and (not $external) (lt (int .Values.zookeeper.replicas) 3) }}
{{- fail "racks.sites needs a ZooKeeper server in each of three sites: set zookeeper.replicas to 3 or 5" }}
{{- end }}
{{- $fewest := ternary 4 3 (eq $sites 2) }}
{{- if lt $brokers $fewest }}
{{- fail (printf "%d sites need at least %d brokers, not %d: set replicas=%d" $sites $fewest $brokers $fewest) }}
{{- end }}
{{- /* The limit of 2 per site would admit 4 brokers as 2+2+0, and that of 3 would admit 3+3+1. */}}
{{- if and (eq $sites 3) (eq (mod $brokers 3) 1) }}
{{- fail (printf "the chart cannot keep %d brokers even over three sites: set replicas to %d or %d" $brokers (sub $brokers 1) (add1 $brokers)) }}
{{- end }}
{{- if hasKey (.Values.nodeSelector | default dict) .Values.racks.nodeLabel }}
{{- fail (printf "nodeSelector would keep all pods in one of racks.sites: remove %s from it" .Values.racks.nodeLabel) }}
{{- end }}
{{- end }}
