[Weft]
title=Weft container network
description=Connections and tunnels between the hosts of a Weft container network.
ports=6783/tcp|6783:6785/udp
