package example;

import dengine.javaapi.LocalCache;
import java.util.Optional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RestController;

@RestController
class Greetings {
    private final LocalCache settings;

    Greetings(LocalCache settings) {
        this.settings = settings;
    }

    @PostMapping("/greet")
    String greet(@RequestBody String name) {
        return setting("greeting").orElse("Hello") + ", " + name;
    }

    /** These settings have safe defaults, so the service also works before they have loaded. */
    private Optional<String> setting(String name) {
        return settings.isLoaded() ? settings.get("settings/" + name).map(kv -> kv.getValue().getText()) : Optional.empty();
    }
}
