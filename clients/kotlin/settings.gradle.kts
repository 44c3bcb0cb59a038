// NEVER RUN: this build needs Maven repositories and, for Android, the SDK. The project's own tests
// compile the same sources with `kotlinc`. See docs/guides/phones.md.
pluginManagement {
    repositories {
        google()
        gradlePluginPortal()
    }
}

dependencyResolutionManagement {
    repositories {
        google()
        mavenCentral()
    }
}

rootProject.name = "synod-client"

// The library for the JVM builds without an Android SDK.
if (System.getenv("ANDROID_HOME") != null) {
    include(":synod-client-android")
    project(":synod-client-android").projectDir = file("android")
}
